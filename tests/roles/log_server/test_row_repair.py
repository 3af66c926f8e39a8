"""A corrupted row is replaced by its records, or stays corrupted: it never becomes a silent gap."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from restate_node.bifrost.log import ANY_SEGMENT
from restate_node.roles.log_server.corruption import CorruptionRepairError
from restate_node.roles.log_server.log_store import (
    DATA,
    DIRECTORY,
    run_key,
)
from restate_node.roles.log_server.row_repair import RowRepair
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.volume import DiskFaults
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.log import (
    GetRecords,
    Records,
    Status,
    TrimLoglet,
    TrimReply,
)
from tests.bifrost.log_world import LOG, NO_ANSWER, Host, batch, refusal, started
from tests.bifrost.test_log_server_repair import (
    Book,
    segments,
)
from tests.bifrost.test_replicated_faults import texts
from tests.worlds import simulated

LOGLET = 0
ROW = run_key(LOGLET, 1)


async def with_corrupted_row(loop: SimLoop, *, is_loaded: bool = True) -> Host:
    """Returns N3, whose only row had the records a, b and c."""
    world = await started(loop)
    book = Book(world)
    await book.host.run(book.appender.append(batch("a", "b", "c")))
    await asyncio.sleep(3)
    world.volume(3).flip_bit(DIRECTORY, DATA)
    return world.hosts[3] if is_loaded else await world.restart(3)


async def restore(host: Host, key: bytes = ROW) -> None:
    repair = RowRepair(host.log_server, host.log_store, host.cache, host.bifrost, host.fabric)
    await host.run(repair.restore(key))


def records(host: Host) -> str:
    request = GetRecords(LOGLET, 1, 10, 1024, beyond_global_tail=True)
    return "".join(texts(host.log_server.worker(LOGLET).records(request)))


@pytest.mark.parametrize(("trim_point", "expected"), [(0, "abc"), (1, "bc"), (3, "")])
@simulated()
async def test_what_peers_have_trimmed_is_not_restored(
    loop: SimLoop, trim_point: int, expected: str
) -> None:
    """Goal: the server gets the rest, and the trim point. How: it has missed the trim."""
    host = await with_corrupted_row(loop)
    for peer in (1, 2):
        await host.run(host.fabric.call(peer, TrimLoglet(LOGLET, trim_point, 4), TrimReply))
    await restore(host)
    host = await host.world.restart(3)
    assert (records(host), host.log_store.trim_point(LOGLET)) == (expected, trim_point)


@pytest.mark.parametrize(
    "answer",
    [NO_ANSWER, RpcFailure(RpcCode.FAILED, "corrupted"), Records(refusal(Status.OK), 0, 4, [])],
)
@simulated()
async def test_one_sound_copy_is_needed(loop: SimLoop, answer: Any) -> None:
    """Goal: without it the row stays. How: both peers lack the records, then only the first."""
    host = await with_corrupted_row(loop)
    peers = (node for node in segments(host)[0].params.nodeset if node != host.id)
    first, second = (host.world.hosts[node].answering(GetRecords, answer) for node in peers)
    with first:
        with second, pytest.raises(CorruptionRepairError, match="no other log server has LSN 1"):
            await restore(host)
        assert host.log_store.is_damaged(ROW)
        await restore(host)
    assert records(host) == "abc"


@simulated()
async def test_an_interrupted_repair_leaves_the_rest_corrupted(loop: SimLoop) -> None:
    """Goal: a restart still knows what is missing. How: the peers return only the first record."""
    host = await with_corrupted_row(loop)
    world, rest = host.world, run_key(LOGLET, 2)
    part = await host.run(host.fabric.call(1, GetRecords(LOGLET, 1, 2, 1024, True), Records))
    with (
        world.hosts[1].answering(GetRecords, part),
        world.hosts[2].answering(GetRecords, part),
        pytest.raises(CorruptionRepairError, match="LSN 2"),
    ):
        await restore(host)
    host = await world.restart(3)
    assert host.log_store.is_damaged(rest)
    await restore(host, rest)
    assert records(host) == "abc"


@simulated()
async def test_a_last_row_needs_the_end_of_its_loglet(loop: SimLoop) -> None:
    """Goal: its length is never guessed. How: after a restart, the chain cannot change at first."""
    host = await with_corrupted_row(loop, is_loaded=False)
    host.world.table.available = False
    with pytest.raises(CorruptionRepairError):
        await restore(host)
    host.world.table.available = True
    await restore(host)
    assert records(host) == "abc" and segments(host)[-1].base_lsn == 4


@simulated()
async def test_only_a_dropped_loglet_loses_its_row(loop: SimLoop) -> None:
    """Goal: a stale chain deletes nothing. How: rows before and after the known segments."""
    host = await with_corrupted_row(loop)
    await host.run(host.bifrost.reconfigure(LOG, 0, ANY_SEGMENT))
    await host.run(host.bifrost.drop_trimmed(LOG, 3))
    await restore(host)
    assert host.log_store.store.get(DATA, ROW) is None
    with pytest.raises(CorruptionRepairError, match="does not know the loglet"):
        await restore(host, run_key(LOGLET + 2, 1))


@simulated()
async def test_a_repair_that_is_not_durable_fails(loop: SimLoop) -> None:
    """Goal: the corruption is still reported. How: the sync fails."""
    host = await with_corrupted_row(loop)
    host.world.volume(3).faults = DiskFaults(sync_error_probability=1)
    with pytest.raises(CorruptionRepairError, match="takes no writes"):
        await restore(host)
    assert host.log_store.corruption.rows == {ROW}


@simulated()
async def test_a_sound_row_is_left_alone(loop: SimLoop) -> None:
    """Goal: a stale report deletes no records. How: the row is restored twice."""
    host = await with_corrupted_row(loop)
    await restore(host)
    await restore(host)
    assert records(host) == "abc"


@simulated()
async def test_no_repair_begins_while_the_writer_pauses(loop: SimLoop) -> None:
    """Goal: the row stays, and its loglet is not ended in vain. How: pause as a rewrite does."""
    host = await with_corrupted_row(loop, is_loaded=False)
    async with host.log_server.writer.paused():
        with pytest.raises(CorruptionRepairError, match="takes no writes"):
            await restore(host)
        assert host.log_store.is_damaged(ROW) and len(segments(host)) == 1
    await host.log_server.writer.resumed()
    await restore(host)
    assert records(host) == "abc"


@simulated()
async def test_no_row_is_deleted_while_the_writer_pauses(loop: SimLoop) -> None:
    """Goal: no deletion is left pending. How: the row of a dropped loglet, during a pause."""
    host = await with_corrupted_row(loop)
    await host.run(host.bifrost.reconfigure(LOG, 0, ANY_SEGMENT))
    await host.run(host.bifrost.drop_trimmed(LOG, 3))
    async with host.log_server.writer.paused():
        with pytest.raises(CorruptionRepairError, match="takes no writes"):
            await asyncio.wait_for(restore(host), 10)
    await host.log_server.writer.resumed()
    assert host.log_server.writer.settle() and host.log_store.is_damaged(ROW)

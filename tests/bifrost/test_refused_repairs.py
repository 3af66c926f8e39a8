"""A log server stays out of service until a repair has stored all its records."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from typing import Any

import pytest

from restate_node.bifrost.repair_progress import RepairPhase
from restate_node.runtime.ports import StoreError
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.volume import DiskFaults
from restate_node.types.messages.log import (
    GetChecksums,
    GetLogletInfo,
    GetRecords,
    Records,
    Status,
    Store,
)
from restate_node.types.nodes import StorageState
from restate_node.wire.metadata_keys import NODES_CONFIGURATION_KEY
from tests.bifrost.log_world import NO_ANSWER, Host, refusal, started
from tests.bifrost.test_log_server_repair import (
    Book,
    copied,
    held_by,
    lose,
    refused,
    repair,
    repair_of,
    state_of,
)
from tests.worlds import simulated


async def with_lost_server(loop: SimLoop) -> tuple[Book, Host]:
    world = await started(loop)
    book = Book(world)
    for _ in range(6):
        await book.write(2)
        await book.next_segment()
    return book, await lose(world, 3)


@pytest.mark.parametrize(
    ("nodes", "kind", "answer", "reason"),
    [
        ((3,), Store, refusal(Status.DISABLED), "its disk failed"),
        ((3,), Store, refusal(Status.SEQUENCER_MISMATCH), "answered sequencer_mismatch"),
        ((3,), Store, refusal(Status.OK), "copied records are missing again"),
        ((3,), GetChecksums, NO_ANSWER, "N3 does not answer"),
        ((1, 2), GetRecords, NO_ANSWER, "no reachable log server has a copy"),
        ((1, 2), GetRecords, Records(refusal(Status.OK), 0, 3, []), "cannot be read from"),
    ],
)
@simulated()
async def test_a_failed_request_refuses_the_repair(
    loop: SimLoop, nodes: tuple[int, ...], kind: type, answer: Any, reason: str
) -> None:
    """Goal: it says why, and the next repair is complete. How: a table of wrong answers."""
    book, host = await with_lost_server(loop)
    with ExitStack() as faults:
        for node in nodes:
            faults.enter_context(host.world.hosts[node].answering(kind, answer))
        assert reason in await refused(host)
    assert (await repair(host)).phase is RepairPhase.DONE
    assert await held_by(host, book.host) == book.records


@pytest.mark.parametrize(
    ("faults", "reason"),
    [
        (DiskFaults(sync_error_probability=1), "sync failed"),
        (DiskFaults(busy_probability=1), "the log store is busy"),
    ],
)
@simulated()
async def test_no_repair_without_durable_seals(
    loop: SimLoop, faults: DiskFaults, reason: str
) -> None:
    """Goal: a former sequencer cannot store on the new disk. How: the seals cannot be written."""
    _, host = await with_lost_server(loop)
    host.world.volume(host.id).faults = faults
    assert reason in await refused(host)
    assert host.log_store.marker() is None


@simulated()
async def test_no_repair_without_the_newest_chains(loop: SimLoop) -> None:
    """Goal: no segment is overlooked. How: the metadata store stops during the copy."""
    _, host = await with_lost_server(loop)
    running = repair_of(host)
    task = host.spawn(running.run())
    await copied(running, 1)
    host.world.table.available = False
    await task
    assert "log chains cannot be read" in running.progress.problems[0]
    assert "nodes configuration cannot be read" in await refused(host)
    assert state_of(host) is StorageState.DATA_LOSS


@simulated()
async def test_a_failed_disk_does_not_return_to_service(loop: SimLoop) -> None:
    """Goal: its copies do not count. How: it fails before the last step of the repair."""
    _, host = await with_lost_server(loop)
    host.log_server.writer.fail(StoreError("EIO"))
    assert "disk failed" in await host.run(host.repaired.return_to_service(state_of(host)))
    assert state_of(host) is StorageState.DATA_LOSS


@simulated()
async def test_a_missing_nodes_configuration_changes_no_state(loop: SimLoop) -> None:
    """Goal: the server still counts as lost. How: the metadata store lacks the key."""
    host = await lose(await started(loop), 3)
    del host.world.table.values[NODES_CONFIGURATION_KEY]
    assert await host.run(host.repaired.refresh()) is None
    assert state_of(host) is StorageState.DATA_LOSS


@pytest.mark.parametrize("silent", [1, 2])
@simulated()
async def test_a_dry_run_needs_the_tail_of_only_one_peer(loop: SimLoop, silent: int) -> None:
    """Goal: it plans to copy all records of an open loglet. How: one peer is silent."""
    world = await started(loop)
    await Book(world).write(5)
    await asyncio.sleep(3)
    host = await lose(world, 3)
    with world.hosts[silent].answering(GetLogletInfo, NO_ANSWER):
        progress = await repair(host, dry_run=True)
    assert (progress.phase, progress.records_copied) == (RepairPhase.DONE, 5)
    assert state_of(host) is StorageState.DATA_LOSS

"""A log server as a whole: whom it serves, and what it does with a disk that it cannot trust."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from restate_node.cluster.store_generations import StoreGenerations
from restate_node.protocol.log.loglet_store import PersistedLoglet
from restate_node.roles.log_server import service
from restate_node.roles.log_server.corruption import CorruptionRepairError
from restate_node.roles.log_server.log_store import (
    COMPLETE_COPY,
    DIRECTORY,
    METADATA,
    persisted_row,
)
from restate_node.roles.log_server.rewrite import rewrite
from restate_node.roles.log_server.start import (
    StartMode,
    StartupError,
    prepare,
    update_me,
    write_own_marker,
)
from restate_node.runtime.ports import StoreCorrupted, StoreError
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.volume import DiskFaults
from restate_node.types.data_format import Format, UnsupportedFormat
from restate_node.types.log.storage_marker import StorageMarker, encode_marker
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.log import (
    LogletHeader,
    Seal,
    Status,
)
from restate_node.types.nodes import StorageState
from tests.bifrost.log_world import LOG, Host, started
from tests.bifrost.test_log_server_repair import (
    state_of,
)
from tests.bifrost.test_replicated_faults import read, store_at
from tests.worlds import simulated


def disk_of(host: Host) -> SimDisk:
    return SimDisk(host.world.volume(host.id), host.process)


async def store_one(host: Host) -> Status:
    request = store_at(host.world, host.id, 1, "a", 1)
    return (await host.run(host.fabric.call(host.id, request, LogletHeader))).status


async def start_mode(host: Host) -> StartMode:
    generations = StoreGenerations(disk_of(host))
    return await host.run(
        prepare(host.log_store, host.cache, host.world.table, host.clock, generations)
    )


@simulated()
async def test_a_loglet_in_use_stays_in_memory(loop: SimLoop, monkeypatch) -> None:
    """Goal: no store passes a pending seal. How: a busy loglet takes the only place."""
    monkeypatch.setattr(service, "LOGLETS_IN_MEMORY_MAX", 1)
    world = await started(loop)
    host, answers = world.hosts[1], []
    server, store = host.log_server, store_at(world, 1, 1, "a", 1)
    for loglet in (7, store.loglet):
        server.worker(loglet).handle_seal(Seal(loglet, host.me), answers.append)
    server.worker(store.loglet).handle_store(store, host.me, answers.append)
    await asyncio.sleep(1)
    assert [answer.status for answer in answers] == [Status.OK, Status.OK, Status.SEALED]
    server.worker(8)
    assert 7 not in [worker.state.loglet for worker in server.loaded()]
    assert server.worker(7).state.sealed


@simulated()
async def test_only_nodes_store_records(loop: SimLoop) -> None:
    """Goal: a client cannot write past the sequencer. How: a store from a peer without an id."""
    world = await started(loop)
    answers: list[Any] = []
    client = SimpleNamespace(node=None)
    world.hosts[1].fabric.router.dispatch(client, store_at(world, 1, 1, "a", 1), answers.append)
    assert [answer.code for answer in answers] == [RpcCode.FORBIDDEN]


@simulated()
async def test_lost_writes_are_data_loss(loop: SimLoop) -> None:
    """Goal: a server that forgot records does not answer for them. How: its log loses a batch."""
    world = await started(loop)
    host = world.hosts[1]
    await host.run(write_own_marker(host.log_store, host.me, host.clock))
    await store_one(host)
    world.kill(1)
    world.volume(1).stores[DIRECTORY].damage(1)
    host = await world.restart(1)
    assert host.log_store.marker() is not None
    assert await start_mode(host) is StartMode.AWAITING_REPAIR
    assert state_of(host) is StorageState.DATA_LOSS
    assert (await world.restart(1)).log_store.marker() is None


@simulated()
async def test_an_unreadable_marker_stops_the_start(loop: SimLoop) -> None:
    """Goal: a damaged store does not pass for an empty one. How: all its reads fail."""
    world = await started(loop)
    world.volume(1).stores[DIRECTORY].is_damaged = True
    with pytest.raises(StartupError, match="the log store is damaged"):
        await start_mode(world.hosts[1])


@simulated()
async def test_an_unreadable_seal_does_not_open_its_loglet(loop: SimLoop) -> None:
    """Goal: it takes no records, and no rewrite drops the row. How: garbage in that row."""
    world = await started(loop)
    host = world.hosts[1]
    row = persisted_row(world.params().loglet_id, PersistedLoglet(sealed=True))
    world.volume(1).stores[DIRECTORY].families[METADATA].put(row.key, b"?")
    with pytest.raises(RpcFailure, match="malformed loglet"):
        await store_one(host)
    with pytest.raises(CorruptionRepairError, match="its seals are damaged"):
        await host.run(rewritten(host))


async def rewritten(host: Host) -> None:
    await rewrite(host.log_store, host.log_server.writer, disk_of(host), lambda _: False)


@simulated()
async def test_a_failed_rename_stops_all_writes(loop: SimLoop) -> None:
    """Goal: no record goes to a store that the next start may drop. How: the name is taken."""
    host = (await started(loop)).hosts[1]
    disk_of(host).write_file(f"{COMPLETE_COPY}/file", b"")
    with pytest.raises(StoreError, match="rename"):
        await host.run(rewritten(host))
    assert host.log_server.state is service.LogServerState.FAIL_SAFE
    assert await store_one(await host.world.restart(1)) is Status.OK


@simulated()
async def test_a_failed_disk_stays_failed(loop: SimLoop) -> None:
    """Goal: only a restart ends that state. How: a rewrite, then a loglet that was not loaded."""
    host = (await started(loop)).hosts[1]
    host.log_server.writer.fail(StoreError("EIO"))
    with pytest.raises(StoreError, match="until the node is restarted"):
        await host.run(rewritten(host))
    assert host.log_server.worker(7).info().header.status is Status.DISABLED


@simulated()
async def test_a_rewrite_needs_space_and_outlasts_a_busy_disk(loop: SimLoop) -> None:
    """Goal: the copy has all rows, and the generation. How: a full disk, then a busy one."""
    world = await started(loop)
    host, volume = world.hosts[1], world.volume(1)
    await store_one(host)
    await StoreGenerations(disk_of(host)).record_start([DIRECTORY], 3)
    volume.capacity_bytes = volume.used_bytes
    with pytest.raises(CorruptionRepairError, match="needs free space"):
        await host.run(rewritten(host))
    volume.capacity_bytes, volume.faults = None, DiskFaults(busy_probability=0.8)
    await host.run(rewritten(host))
    host = await world.restart(1)
    assert await host.run(read(host.loglet(world.params(sequencer=2)), 1, 2)) == ["a"]
    assert not StoreGenerations(disk_of(host)).is_behind(DIRECTORY)


@simulated()
async def test_an_older_copy_stays_lost_after_a_crash(loop: SimLoop) -> None:
    """Goal: the next start refuses too. How: the state was set, but not the store's generation."""
    world = await started(loop)
    host = world.hosts[1]
    await host.run(write_own_marker(host.log_store, host.me, host.clock))
    await StoreGenerations(disk_of(host)).record_start([], 1)
    host = await world.restart(1, StorageState.DATA_LOSS)
    assert StoreGenerations(disk_of(host)).is_behind(DIRECTORY)
    with pytest.raises(StartupError, match="it has lost its data"):
        await start_mode(host)
    assert state_of(host) is StorageState.DATA_LOSS
    assert not StoreGenerations(disk_of(host)).is_behind(DIRECTORY)


@simulated()
async def test_an_interrupted_provisioning_is_completed(loop: SimLoop) -> None:
    """Goal: the server starts, and keeps its marker. How: a crash before the state was set."""
    world = await started(loop)
    host = world.hosts[1]
    await host.run(write_own_marker(host.log_store, host.me, host.clock))
    marker = host.log_store.marker()
    await asyncio.sleep(1)
    host = await world.restart(1, StorageState.PROVISIONING)
    assert await start_mode(host) is StartMode.WHOLE
    assert (state_of(host), host.log_store.marker()) == (StorageState.READ_WRITE, marker)


@simulated()
async def test_closing_a_log_leaves_later_segments_open(loop: SimLoop) -> None:
    """Goal: only the earlier loglet refuses records. How: both are in memory."""
    world = await started(loop)
    host = world.hosts[1]
    loglets = [world.params(segment=index).loglet_id for index in (0, 1)]
    for loglet in loglets:
        host.log_server.worker(loglet)
    await host.run(host.log_server.close_logs({LOG: 0}))
    for loglet, status in zip(loglets, (Status.SEALED, Status.OK), strict=True):
        request = replace(store_at(world, 1, 1, "a", 1), loglet=loglet)
        assert (await host.run(host.fabric.call(1, request, LogletHeader))).status is status


@simulated()
async def test_a_provisioned_store_starts_again(loop: SimLoop) -> None:
    """Goal: it counts neither as lost nor as an older copy. How: a node that has run without the
    role provisions it, and crashes.
    """
    world = await started(loop)
    await StoreGenerations(disk_of(world.hosts[1])).record_start([], 1)
    for state in (StorageState.PROVISIONING, None):
        host = await world.restart(1, state)
        assert await start_mode(host) is StartMode.WHOLE
        assert state_of(host) is StorageState.READ_WRITE


@pytest.mark.parametrize("has_marker", [True, False], ids=["older copy", "empty store"])
@simulated()
async def test_a_store_that_lacks_records_does_not_start(loop: SimLoop, has_marker: bool) -> None:
    """Goal: the cluster learns of the loss. How: the node has run, but not with this store."""
    world = await started(loop)
    host = world.hosts[1]
    if has_marker:
        await host.run(write_own_marker(host.log_store, host.me, host.clock))
    await StoreGenerations(disk_of(host)).record_start([], 1)
    host = await world.restart(1)
    with pytest.raises(StartupError, match="it has lost its data"):
        await start_mode(host)
    assert state_of(host) is StorageState.DATA_LOSS


@simulated()
async def test_a_store_of_a_later_format_does_not_start(loop: SimLoop) -> None:
    """Goal: a downgraded node misreads no rows. How: the marker names an unknown format."""
    host = (await started(loop)).hosts[1]
    marker = StorageMarker(host.id, "2020-01-01T00:00:00Z", format=max(Format) + 1)
    await host.run(host.log_store.write_marker(encode_marker(marker)))
    with pytest.raises(UnsupportedFormat):
        await start_mode(host)


@simulated()
async def test_an_unchanged_entry_makes_no_version(loop: SimLoop) -> None:
    """Goal: no node fetches the configuration in vain. How: an update that changes nothing."""
    world = await started(loop)
    host = await world.restart(1)
    before = world.table.writes
    await host.run(update_me(host.cache, world.table, host.clock, lambda node: node))
    assert world.table.writes == before


@simulated()
async def test_a_scrub_finds_an_unreadable_seal(loop: SimLoop) -> None:
    """Goal: it is reported before a request needs it. How: a bad block among the metadata rows."""
    world = await started(loop)
    host = world.hosts[1]
    await store_one(host)
    row = persisted_row(world.params().loglet_id, PersistedLoglet())
    world.volume(1).stores[DIRECTORY].bad_blocks.add((METADATA, row.key))
    with pytest.raises(StoreCorrupted):
        await host.run(host.log_store.scrub(host.clock))
    assert host.log_store.corruption

"""A replica replaces its store only with a complete one that fits its partition."""

from __future__ import annotations

import asyncio

import pytest
import structlog

from restate_node.bifrost.errors import LogUnavailable
from restate_node.roles.worker.replica import bootstrap
from restate_node.roles.worker.replica.bootstrap import AHEAD, DAMAGED
from restate_node.roles.worker.replica.errors import RebuildRequested
from restate_node.roles.worker.replica.partition_store import store_path
from restate_node.roles.worker.snapshots.checkpoint_server import ServedCheckpoint
from restate_node.roles.worker.snapshots.snapshotter import DOWNLOADS
from restate_node.runtime.ports import StoreError
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.checkpoints import CheckpointPiece
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.options.choices import DurabilityMode
from restate_node.types.options.worker import WorkerOptions
from restate_node.types.partitions import KeyRange, PartitionTable
from tests.roles.worker.peer_fabric import connect_peers
from tests.roles.worker.snapshots.test_worker_snapshots import leader_with_records
from tests.roles.worker.worker_world import P0, MemoryLogs, MemoryReader, Worker, World, run
from tests.waiting import until

STORE = store_path(P0)
NO_TRIMS = WorkerOptions(durability_mode=DurabilityMode.NONE)


def paths(worker: Worker, above: str) -> list[str]:
    volume = worker.volume
    return [path for path in (*volume.files, *volume.stores) if path.startswith(above)]


async def join(world: World, worker: Worker) -> None:
    await worker.boot()
    await world.order(None, to=[worker])


async def damage(world: World, worker: Worker) -> None:
    """Restart the worker on a store that cannot be read."""
    await worker.shut_down()
    worker.kill()
    worker.volume.stores[STORE].is_damaged = True
    await join(world, worker)


async def rebuild(worker: Worker, source: int | None = None) -> RebuildRequested:
    node = None if source is None else PlainNodeId(source)
    ordering = worker.manager.processor(P0).rebuild(node)
    return await worker.world.loop.spawn(worker.process, ordering)


def test_a_snapshot_with_other_keys_is_refused() -> None:
    """Goal: no replica serves another partition's rows. How: the table gives partition 0 half of
    the keys, and only a snapshot with all keys could bridge the trim gap.
    """

    async def main(world: World) -> None:
        one = await leader_with_records(world, 1)
        world.log.trimmed = (await one.snapshot()).min_applied_lsn
        one.kill()
        world.table.set(PartitionTable.equal_ranges(2))
        await join(world, two := world.workers[1])
        await asyncio.sleep(5)
        status = await two.status()
        assert status is not None and status.applied_lsn is None
        assert f"holds keys {KeyRange(0, (1 << 64) - 1)}" in str(status.problem)

    run(main)


def test_a_damaged_store_is_replaced_by_a_snapshot() -> None:
    """Goal: at the first try, without a report of lost records. How: the log is trimmed."""

    async def main(world: World) -> None:
        one = await leader_with_records(world, 1)
        world.log.trimmed = (await one.snapshot()).min_applied_lsn
        with structlog.testing.capture_logs() as lines:
            await damage(world, one)
            await world.caught_up(one)
        assert one.hash() == world.expected_hash()
        assert [line["event"] for line in lines if line["log_level"] == "warning"] == [
            "partition store needs a rebuild"
        ]

    run(main)


def test_a_damaged_store_stays_until_the_new_one_has_caught_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Goal: what may be the last copy outlives a rebuild that stalls. How: the log has no tail."""

    async def unavailable(*_: object) -> None:
        raise LogUnavailable("no log servers")

    async def main(world: World) -> None:
        one = await leader_with_records(world, 1)
        monkeypatch.setattr(MemoryLogs, "find_tail", unavailable)
        await damage(world, one)
        await asyncio.sleep(3)
        assert P0 in one.manager.stores() and paths(one, DAMAGED)
        monkeypatch.undo()
        await until(lambda: not paths(one, DAMAGED))

    run(main)


def test_the_scrubber_finds_a_bad_block_that_nobody_reads() -> None:
    """Goal: the store is rebuilt while the log still has its records. How: spoil a flushed row."""

    async def main(world: World) -> None:
        one = await leader_with_records(world, 1)
        await one.manager.stores()[P0].flush()
        image = one.volume.stores[STORE]
        ((key, _),) = image.families["data"].rows(b"st", b"su", 1, reverse=False)
        image.bad_blocks.add(("data", key))
        await until(lambda: one.volume.stores.get(STORE, image) is not image)

    run(main, options=WorkerOptions(scrub_interval_ms=1000))


@pytest.mark.parametrize(
    ("trimmed_past_snapshot", "source", "refusal"),
    [
        (0, None, None),
        (1, None, "no other replica, snapshot or whole log"),
        (0, 2, "N2 has no replica"),
    ],
)
def test_a_rebuild_is_ordered_only_if_it_has_a_source(
    trimmed_past_snapshot: int, source: int | None, refusal: str | None
) -> None:
    """Goal: a hopeless order stops no replica. How: a snapshot that reaches the log, one that does
    not, and a chosen peer that is down.
    """

    async def main(world: World) -> None:
        one = await leader_with_records(world, 1)
        snapshot = await one.snapshot()
        await one.patch("k", value="behind the snapshot")
        await world.caught_up(one)
        world.log.trimmed = snapshot.min_applied_lsn + trimmed_past_snapshot
        if refusal is not None:
            with pytest.raises(RpcFailure, match=refusal):
                await rebuild(one, source)
            return
        order = await rebuild(one, source)
        await until(lambda: order.is_done)

    run(main)


def test_a_rebuild_from_another_source_is_refused_while_one_runs() -> None:
    """Goal: no operator takes the first order's success for their own. How: stall the disk."""

    async def main(world: World) -> None:
        one = await leader_with_records(world, 1)
        one.volume.stall(3)
        order = await rebuild(one)
        assert await rebuild(one) is order
        with pytest.raises(RpcFailure, match="another rebuild is running"):
            await rebuild(one, 2)

    run(main)


def test_a_store_ahead_of_its_log_is_replaced_and_kept() -> None:
    """Goal: the replica goes on with a peer's store, and an operator can still get the lost
    records. How: the log loses a record that only this replica has applied.
    """

    async def main(world: World) -> None:
        connect_peers(world)
        one = await leader_with_records(world, 2)
        await one.shut_down()
        one.kill()
        del world.log.records[-1]
        world.log.tail.set(len(world.log.records) + 1)
        await join(world, two := world.workers[1])
        await world.caught_up(two)
        await join(world, one)
        await world.caught_up(one)
        assert one.hash() == two.hash() and paths(one, AHEAD)

    run(main, options=NO_TRIMS)


def test_a_new_replica_needs_no_old_records(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: it gets a peer's store, although it meets no trim gap. How: the first records of an
    untrimmed log cannot be read, as when their log servers are lost.
    """
    read = MemoryReader.next

    async def without_the_first(reader: MemoryReader, bytes_max: int):
        if reader._position <= 3:
            await asyncio.Event().wait()
        return await read(reader, bytes_max)

    async def main(world: World) -> None:
        connect_peers(world)
        one = await leader_with_records(world)
        monkeypatch.setattr(MemoryReader, "next", without_the_first)
        await join(world, two := world.workers[1])
        await world.caught_up(one, two)
        assert two.hash() == one.hash()

    monkeypatch.setattr(bootstrap, "WORTH_A_TRANSFER", 5)
    run(main, options=NO_TRIMS)


@pytest.mark.parametrize("peer_fails", [False, True])
def test_files_of_other_transfers_do_not_stay(
    peer_fails: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: they neither get into the new store nor fill the disk. How: a file is left from an
    earlier download, and the peer has a second file, which it may fail to read.
    """
    make, load = ServedCheckpoint.make, ServedCheckpoint._load

    async def with_second_file(offer: ServedCheckpoint, store) -> None:
        await make(offer, store)
        offer._disk.write_file(f"{offer.path}/second", b"x")

    async def failing(offer: ServedCheckpoint) -> CheckpointPiece | StoreError:
        is_lost = peer_fails and offer.unread[0] == "second"
        return StoreError("cannot be read") if is_lost else await load(offer)

    async def main(world: World) -> None:
        connect_peers(world)
        one, two = await world.add_workers(2)
        await world.elect(one, to=[one])
        await world.caught_up(one)
        world.log.trimmed = 1
        SimDisk(two.volume, two.process).write_file(f"{DOWNLOADS}/0/left-over", b"x")
        await world.order(one)
        await asyncio.sleep(1)
        assert list(two.volume.files) == ([] if peer_fails else [f"{STORE}/second"])

    monkeypatch.setattr(ServedCheckpoint, "make", with_second_file)
    monkeypatch.setattr(ServedCheckpoint, "_load", failing)
    run(main, options=NO_TRIMS)


def test_no_store_is_opened_on_a_disk_that_hangs() -> None:
    """Goal: an opening does not block the whole node. How: hold back the disk's probe."""

    async def main(world: World) -> None:
        has_answered = asyncio.Event()
        world.context_fields["before_opening"] = lambda _: has_answered.wait()
        (one,) = await world.add_workers(1)
        await world.order(one)
        await asyncio.sleep(1)
        assert not one.volume.stores
        has_answered.set()
        await world.elect(one)

    run(main)

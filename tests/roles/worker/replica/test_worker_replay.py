"""Replay: exactly once over crashes and doubled records, and what stops it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
import structlog

from restate_node.protocol.partition.rows import tables
from restate_node.roles.worker.loop_budget import PARTITIONS_TURN_S_MAX
from restate_node.roles.worker.replica import applier, buffered_rows
from restate_node.roles.worker.replica.applier import FLUSH_INTERVAL_S, FULL_SLICES_PER_TURN_MAX
from restate_node.roles.worker.replica.partition_store import PartitionStore, store_path
from restate_node.runtime.ports import StoreFull
from restate_node.runtime.simulated.hosts import SimClock
from restate_node.runtime.simulated.volume import DiskFaults
from restate_node.types.data_format import OLDEST_PEER_FORMAT, UnsupportedFormat
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.records import pack
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.messages.processors import ReplayStatus
from restate_node.types.options.worker import WorkerOptions
from restate_node.types.wal import EnqueueStatePatch, Envelope, PatchState
from restate_node.wire.wal import encode_record
from tests.roles.worker.worker_world import P0, MemoryLogs, MemoryReader, Worker, World, run


def record(key: str, value: int) -> bytes:
    patch = PatchState("Box", key, {"value": b"%d" % value})
    return encode_record(Envelope(None, 1, patch))


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(8))
def test_crashes_and_doubles_leave_no_trace(seed: int) -> None:
    """Goal: P1 and P3. How: patches through changing leaders while every batch is written twice
    and nodes are killed, leaders in the middle of a patch too; in the end each replica equals one
    that was never disturbed, and what was acknowledged last is there."""

    async def main(world: World) -> None:
        workers = await world.add_workers(3)
        world.logs.doubling = True
        chance = world.loop.streams.stream("test")
        cut_off: list[asyncio.Future[tuple[Lsn | BaseException]]] = []
        for number in range(25):
            leader = victim = chance.choice(workers)
            await world.elect(leader)
            await leader.patch(f"k{number % 4}", value=str(number))
            if chance.random() < 0.5:
                patch = leader.patch("k", value=str(number))
                cut_off.append(asyncio.gather(patch, return_exceptions=True))
                await asyncio.sleep(chance.uniform(0, 0.005))
            else:
                await asyncio.sleep(chance.uniform(0, 10))
                victim = chance.choice(workers)
            victim.kill()
            await victim.boot()
            await world.order(None, to=[victim])
        await world.caught_up(*workers)
        assert [worker.hash() for worker in workers] == [world.expected_hash()] * 3
        assert workers[0].state("k3") == {"value": "23"}

    run(main, seed)


def test_restart_resumes_where_the_store_stands() -> None:
    """Goal: nothing is replayed that is durable. How: flush by time, then kill; the log before
    the durable LSN is taken away, so that needing it would be a trim gap."""

    async def main(world: World) -> None:
        (one,) = await world.add_workers(1)
        world.log.append(pack([record("k", n) for n in range(10)]))
        await world.order(None)
        await asyncio.sleep(40)
        status = await one.status()
        assert status is not None and status.durable_lsn == 10
        world.log.append(pack([record("k", 10)]))
        await world.caught_up(one)
        one.kill()
        await one.boot()
        world.log.trimmed = 10
        await world.order(None)
        await world.caught_up(one)
        assert one.hash() == world.expected_hash()

    run(main)


def test_an_orderly_stop_flushes_and_steps_down() -> None:
    """Goal: nothing to replay after a graceful restart. How: stop right after a patch; all that
    was applied must be on the disk."""

    async def main(world: World) -> None:
        (one,) = await world.add_workers(1)
        await world.elect(one)
        last = await one.patch("k", value="1")
        await world.caught_up(one)
        await one.shut_down()
        assert one.events[-1] == "follower 0"
        one.kill()
        image = one.volume.stores[store_path(P0)]
        assert image.owner is None and not image.pending
        assert tables.read_applied(_Image(one), P0) == last

    run(main)


class _Image:
    """The disk contents of a stopped node."""

    def __init__(self, worker: Worker) -> None:
        self._rows = worker.volume.stores[store_path(P0)].families["data"]

    def get(self, key: bytes) -> bytes | None:
        return self._rows.get(key)

    def scan(self, start: bytes, end: bytes, *, rows_max: int) -> list[tuple[bytes, bytes]]:
        return list(self._rows.rows(start, end, rows_max, reverse=False))


def test_a_trim_gap_parks_the_processor() -> None:
    """Goal: the replica waits and says why. How: trim what it lacks; it must report STARTING,
    pause longer each time, and log the line that operators search for."""

    async def main(world: World) -> None:
        (one,) = await world.add_workers(1)
        world.log.append(pack([record("k", n) for n in range(5)]))
        world.log.trimmed = 3
        with structlog.testing.capture_logs() as lines:
            await world.order(one)
            await asyncio.sleep(30)
            status = await one.status()
        assert status is not None and status.replay_status is ReplayStatus.STARTING
        assert status.applied_lsn is status.durable_lsn is status.target_tail_lsn is None
        text = "A log trim gap was encountered, but no snapshot repository is configured!"
        pauses = [line["retry_in_s"] for line in lines if line["event"] == text]
        assert pauses[0] < pauses[1] < pauses[2] and len(pauses) <= 5
        with pytest.raises(RpcFailure, match="does not run here now"):
            await one.patch("k", value="x")

    run(main)


def test_a_record_of_a_newer_format_stops_the_node() -> None:
    """Goal: an older release that cannot apply a record stops, names the release to start, and
    keeps its rows. How: append such a record after three readable ones.
    """

    async def main(world: World) -> None:
        (one,) = await world.add_workers(1)
        world.log.append(pack([*(record("k", n) for n in range(3)), b"\x63newer"]))
        await world.order(None)
        cause = await one.tasks.shutdown_requested()
        assert isinstance(cause.error, UnsupportedFormat)
        assert str(cause.error).startswith(
            "partition 0, LSN 4: the record has format 99, written by"
        )

    run(main, options=WorkerOptions(command_batch_records_max=1))


def test_a_store_of_a_newer_format_stops_the_node() -> None:
    """Goal: rows that this release would misread are left alone. How: a store that a record of
    the highest format has raised, with another number in place of it.
    """

    async def main(world: World) -> None:
        (one,) = await world.add_workers(1)
        patch = EnqueueStatePatch("Box", "k", {"value": b"1"})
        world.log.append(pack([record("k", 0), encode_record(Envelope(None, 1, patch))]))
        await world.order(None)
        await world.caught_up(one)
        assert one.hash() == world.expected_hash()
        store = next(iter(one.manager.stores().values()))
        assert store.format == OLDEST_PEER_FORMAT
        transaction = store.begin()
        transaction.put([tables.write_format(P0, 99), tables.write_applied(P0, Lsn(3))])
        store.commit(transaction)
        await store.flush()
        one.kill()
        await one.boot()
        await world.order(None)
        cause = await one.tasks.shutdown_requested()
        assert str(cause.error).startswith("the database of partition 0 has format 99, written by")

    run(main)


@pytest.mark.parametrize("bad", [b"\x00junk", b"\x01junk"])
def test_a_damaged_record_stops_this_partition_only(bad: bytes) -> None:
    """Goal: no record is skipped, the node lives. How: one bad record behind three good ones."""

    async def main(world: World) -> None:
        (one,) = await world.add_workers(1)
        world.log.append(pack([*(record("k", n) for n in range(3)), bad, record("k", 9)]))
        with structlog.testing.capture_logs() as lines:
            await world.order(None)
            await asyncio.sleep(20)
        stopped = [line for line in lines if line.get("reason", "").startswith("LSN 4: ")]
        assert 2 <= len(stopped) <= 5
        store = one.volume.stores[store_path(P0)]
        assert store.families["data"].rows(b"", b"\xff", 100, reverse=False)
        assert not one.tasks.is_stopping
        world.log.records[3] = record("k", 8)
        await world.caught_up(one)
        assert one.hash() == world.expected_hash()

    run(main, options=WorkerOptions(command_batch_records_max=1))


def test_a_processor_stops_on_a_full_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a cancelled processor does not start again. How: closing its store fails."""
    close = PartitionStore.close

    async def failing_close(store: PartitionStore) -> None:
        await close(store)
        raise StoreFull("no space left")

    async def main(world: World) -> None:
        (one,) = await world.add_workers(1)
        await world.elect(one)
        monkeypatch.setattr(PartitionStore, "close", failing_close)
        (task,) = (t for t in asyncio.all_tasks() if t.get_name() == "processor of partition 0")
        task.cancel()
        await asyncio.wait([task], timeout=60)
        assert task.cancelled()

    run(main)


def test_a_cancelled_final_flush_still_closes_the_store(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the next processor can open the files. How: cancel again while the flush hangs."""
    flushing = asyncio.Event()

    async def hanging_flush(_: PartitionStore) -> None:
        flushing.set()
        await asyncio.Event().wait()

    async def main(world: World) -> None:
        (one,) = await world.add_workers(1)
        await world.elect(one)
        monkeypatch.setattr(PartitionStore, "flush", hanging_flush)
        (task,) = (t for t in asyncio.all_tasks() if t.get_name() == "processor of partition 0")
        task.cancel()
        await flushing.wait()
        task.cancel()
        await asyncio.wait([task])
        assert one.volume.stores[store_path(P0)].owner is None

    run(main)


def slow_down(monkeypatch: pytest.MonkeyPatch, owner: type, method: str, seconds: float) -> None:
    inner = getattr(owner, method)

    async def slowly(*arguments: object) -> object:
        await asyncio.sleep(seconds)
        return await inner(*arguments)

    monkeypatch.setattr(owner, method, slowly)


@pytest.mark.parametrize("find_tail_s", [0, 1])
def test_a_store_ahead_of_the_log_is_parked(
    find_tail_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: a log that lost its end is noticed, nothing is applied twice. How: take records away
    while the node is down; when they come back, it goes on. The tail may be slower than a claim."""
    slow_down(monkeypatch, MemoryLogs, "find_tail", find_tail_s)

    async def main(world: World) -> None:
        (one,) = await world.add_workers(1)
        world.log.append(pack([record("k", n) for n in range(5)]))
        await world.order(None)
        await world.caught_up(one)
        await one.shut_down()
        one.kill()
        lost = world.log.records[3:]
        del world.log.records[3:]
        world.log.tail.set(4)
        await one.boot()
        with structlog.testing.capture_logs() as lines:
            await world.order(one)
            await asyncio.sleep(10)
        assert any("the log ends before 4" in line.get("reason", "") for line in lines)
        assert world.metadata.epoch(P0).epoch == 0, "it must not lead"
        world.log.append(pack([*lost, record("k", 5)]))
        await world.caught_up(one)

    run(main)


def test_a_failing_disk_is_survived() -> None:
    """Goal: a processor that loses its store opens it anew. How: writes fail or are refused for
    a while."""

    async def main(world: World) -> None:
        (one,) = await world.add_workers(1)
        await world.elect(one)
        one.volume.faults = DiskFaults(write_error_probability=0.5, busy_probability=0.3)
        for number in range(10):
            world.log.append(pack([record(f"k{number}", number)]))
            await asyncio.sleep(FLUSH_INTERVAL_S)
        one.volume.faults = DiskFaults()
        await world.caught_up(one)
        assert one.hash() == world.expected_hash()
        assert one.events[:3] == ["leader 0", "announce 0 epoch 1", "follower 0"]

    run(main)


def test_a_full_buffer_is_flushed_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: no small file after each large one. How: a small record arrives during the flush."""
    flush = PartitionStore.flush
    flushed_bytes: list[int] = []

    async def main(world: World) -> None:
        async def flush_under_load(store: PartitionStore) -> None:
            flushed_bytes.append(store.unflushed_bytes)
            world.log.append(pack([record("small", 1)]))
            await asyncio.sleep(1)
            await flush(store)

        (one,) = await world.add_workers(1)
        await world.elect(one)
        monkeypatch.setattr(applier, "FLUSH_BYTES", 3000)
        monkeypatch.setattr(PartitionStore, "flush", flush_under_load)
        world.log.append(pack([record("large", 10**3000)]))
        await asyncio.sleep(FLUSH_INTERVAL_S / 3)
        assert [size_bytes > 3000 for size_bytes in flushed_bytes] == [True]

    run(main)


def test_replay_leaves_turns_to_others() -> None:
    """Goal: a long log does not hold the loop. How: count the turns that others get while a run
    of 3000 records, delivered at once, is applied in slices of 32. Work takes no time here."""

    async def main(world: World) -> None:
        world.logs.run_records_max = 3000
        (one,) = await world.add_workers(1)
        world.log.append(pack([record("k", n) for n in range(3000)]))
        turns = 0

        def count() -> None:
            nonlocal turns
            turns += 1
            if one.manager.stores()[P0].applied < 3000:
                world.loop.call_soon(count)

        world.logs.on_read = count
        await world.order(None)
        await world.caught_up(one)
        assert turns > 3000 // (32 * FULL_SLICES_PER_TURN_MAX)

    run(main, options=WorkerOptions())


def test_replay_keeps_to_the_budget_of_a_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: neither records nor writes of the buffer hold the loop for longer. How: each advances
    the node's clock by its usual time, and another task adds that up for each turn.
    """
    record_s, worked_s = 0.001, [0.0]

    def taking(seconds: float, work: Callable[..., object]) -> Callable[..., object]:
        def timed(*arguments: object) -> object:
            worked_s[0] += seconds
            return work(*arguments)

        return timed

    async def main(world: World) -> None:
        world.logs.run_records_max = 100
        (one,) = await world.add_workers(1)
        world.log.append(pack([record(f"k{number}", number) for number in range(100)]))
        turns_s: list[float] = []

        def measure(before_s: float) -> None:
            turns_s.append(worked_s[0] - before_s)
            if one.manager.stores()[P0].applied < 100:
                world.loop.call_soon(measure, worked_s[0])

        world.logs.on_read = lambda: measure(worked_s[0])
        await world.order(None)
        await world.caught_up(one)
        assert applier.WRITE_S <= max(turns_s) <= PARTITIONS_TURN_S_MAX + 1.5 * record_s

    monotonic = SimClock.monotonic
    monkeypatch.setattr(SimClock, "monotonic", lambda clock: monotonic(clock) + worked_s[0])
    monkeypatch.setattr(applier, "apply", taking(record_s, applier.apply))
    monkeypatch.setattr(PartitionStore, "write", taking(applier.WRITE_S, PartitionStore.write))
    monkeypatch.setattr(buffered_rows, "UNWRITTEN_ROWS_MAX", 16)
    run(main, options=WorkerOptions())


def test_a_replica_counts_as_caught_up_under_overload(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a partition that is too busy still gets replicas that may lead. How: the log grows
    faster than the replica reads.
    """
    slow_down(monkeypatch, MemoryReader, "next", 1)

    async def main(world: World) -> None:
        world.logs.run_records_max = 1
        (one,) = await world.add_workers(1)
        world.log.append(pack([record("k", 0)]))
        await world.order(None)
        for _ in range(5):
            world.log.append(pack([record("k", 1), record("k", 2)]))
            await asyncio.sleep(1)
        status = await one.status()
        assert status is not None and status.replay_status is ReplayStatus.ACTIVE

    run(main)

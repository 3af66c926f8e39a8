"""Logs are trimmed as far as the durability mode allows, and no further."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest
import structlog

from restate_node.roles.worker.leader.log_trimmer import LogTrimmer
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.roles.worker.snapshots import snapshotter
from restate_node.roles.worker.snapshots.second_host import SecondHost, find_snapshots
from restate_node.runtime.simulated.hosts import current_incarnation
from restate_node.types.diagnosis.facts import NO_SNAPSHOT_INTERVAL
from restate_node.types.options.choices import DurabilityMode
from restate_node.types.options.snapshots import SnapshotOptions
from restate_node.types.options.worker import WorkerOptions
from restate_node.wire.metadata_keys import epoch_metadata_key
from restate_node.wire.partitions import encode_epoch_metadata
from tests.roles.worker.worker_world import P0, MemoryLogs, Worker, World, run
from tests.waiting import until

DELAY_MS = 60_000


def options(mode: DurabilityMode | None) -> WorkerOptions:
    return WorkerOptions(durability_mode=mode, trim_delay_interval_ms=DELAY_MS)


async def write(leader: Worker, count: int) -> None:
    for number in range(count):
        await leader.patch("k", value=str(number))


def test_a_single_node_trims_what_its_disk_has() -> None:
    """Goal: trimmed after the delay, not before, never above the durable LSN, and an idle log comes
    to rest. How: write, watch the trim point over minutes."""

    async def main(world: World) -> None:
        (one,) = await world.add_workers(1)
        await world.elect(one)
        await write(one, 10)
        await asyncio.sleep(DELAY_MS / 1000)
        assert world.log.trimmed == 0
        await asyncio.sleep(120)
        status = await one.status()
        assert status is not None and status.durable_lsn is not None
        assert 10 <= world.log.trimmed <= status.durable_lsn
        tail = world.log.tail.value
        await asyncio.sleep(600)
        assert world.log.tail.value == tail

    run(main, options=options(None))


@pytest.mark.parametrize(
    "mode", [None, DurabilityMode.SNAPSHOT_ONLY, DurabilityMode.SNAPSHOT_AND_REPLICA_SET]
)
def test_a_cluster_without_a_repository_trims_nothing(mode: DurabilityMode | None) -> None:
    """Goal: only a snapshot lets a record go. How: two replicas, no repository, a long time."""

    async def main(world: World) -> None:
        one, two = await world.add_workers(2)
        await world.elect(one)
        await write(one, 10)
        await world.caught_up(one, two)
        tail = world.log.tail.value
        await asyncio.sleep(900)
        assert world.log.trimmed == 0 and world.log.tail.value == tail

    run(main, options=options(mode))


@pytest.mark.parametrize("lacks_space", [False, True])
def test_a_cluster_trims_to_its_snapshot(lacks_space: bool) -> None:
    """Goal: balanced means archived and durable somewhere. A replica that is down delays that by
    five minutes, if there is space. How: publish, write on, wait."""

    async def main(world: World) -> None:
        world.add_bucket()
        one, two = await world.add_workers(2)
        await world.elect(one)
        await write(one, 10)
        two.kill()
        snapshot = await one.snapshot()
        await write(one, 10)
        one.lacks_space = lacks_space
        await asyncio.sleep(300)
        assert bool(world.log.trimmed) == lacks_space
        await asyncio.sleep(300)
        assert world.log.trimmed == snapshot.min_applied_lsn

    run(main, options=options(None))


def test_a_snapshot_replaces_the_log_only_if_a_second_host_reads_it() -> None:
    """Goal: a directory that each machine has for itself loses no data. How: the other host finds
    nothing at first, and then the same bucket.
    """

    class OtherHost:
        repository = None

        async def call(self, _node, request, _reply, timeout_s):
            return await find_snapshots(self.repository, None, request)

    async def main(world: World) -> None:
        world.add_bucket()
        world.second_host = SecondHost(other := OtherHost(), lambda: [2])
        one, two = await world.add_workers(2)
        await world.elect(one)
        await write(one, 10)
        snapshot = await one.snapshot()
        await asyncio.sleep(600)
        assert world.log.trimmed == 0 and world.second_host.unshared == {P0}
        other.repository = two.repository()
        await asyncio.sleep(600)
        assert world.log.trimmed == snapshot.min_applied_lsn and not world.second_host.unshared

    run(main, options=options(None))


@pytest.mark.parametrize("retained", [1, 3])
@pytest.mark.parametrize("records", [None, 10_000])
def test_a_log_that_fills_a_disk_is_trimmed_at_once(records: int | None, retained: int) -> None:
    """Goal: under any snapshot settings, and the log then comes to rest. How: an older snapshot
    exists, and none is due.
    """

    async def main(world: World) -> None:
        bucket = world.add_bucket()
        one, _ = await world.add_workers(2)
        await world.elect(one)
        await one.snapshot()
        await write(one, 20)
        await asyncio.sleep(20)
        assert world.log.trimmed == 0
        one.needs_trim = True
        await asyncio.sleep(15)
        assert world.log.trimmed > 20
        await asyncio.sleep(15)
        tail, objects = world.log.tail.value, dict(bucket.objects)
        await asyncio.sleep(120)
        assert (world.log.tail.value, bucket.objects) == (tail, objects)

    snapshots = SnapshotOptions(snapshot_interval_num_records=records, num_retained=retained)
    run(main, options=replace(options(None), snapshots=snapshots))


@pytest.mark.parametrize(
    ("workers", "mode"), [(1, None), (2, DurabilityMode.REPLICA_SET_ONLY), (2, DurabilityMode.NONE)]
)
def test_a_full_disk_causes_no_snapshot_that_no_trim_needs(
    workers: int, mode: DurabilityMode | None
) -> None:
    """Goal: a repository on the same disk does not fill it. How: modes without snapshots."""

    async def main(world: World) -> None:
        bucket = world.add_bucket()
        one, *_ = await world.add_workers(workers)
        await world.elect(one)
        await write(one, 20)
        one.needs_trim = True
        await asyncio.sleep(30)
        assert not bucket.objects
        assert (world.log.trimmed > 20) == (mode is not DurabilityMode.NONE)

    run(main, options=options(mode))


def test_a_snapshot_still_counts_while_the_repository_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Goal: a replica that is down does not keep what a snapshot has. How: on a filling disk."""

    async def main(world: World) -> None:
        bucket = world.add_bucket()
        one, two = await world.add_workers(2)
        await world.elect(one)
        await write(one, 10)
        two.kill()
        snapshot = await one.snapshot()
        bucket.outage = True
        await asyncio.sleep(45)
        assert world.log.trimmed == 0
        one.needs_trim = True
        await asyncio.sleep(15)
        assert world.log.trimmed == snapshot.min_applied_lsn

    monkeypatch.setattr(LogTrimmer, "_why_not_from_peers", lambda _: None)  # There is no fabric.
    run(main, options=options(None))


@pytest.mark.parametrize(("needs_trim", "outage"), [(True, True), (True, False), (False, True)])
def test_when_a_trim_passes_the_snapshots(
    needs_trim: bool, outage: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: only if a disk fills while the repository fails. How: records after the snapshot, and
    no further snapshot.
    """

    async def main(world: World) -> None:
        bucket = world.add_bucket()
        one, _ = await world.add_workers(2)
        await world.elect(one)
        snapshot = await one.snapshot()
        await write(one, 10)
        one.needs_trim, bucket.outage = needs_trim, outage
        await asyncio.sleep(200)
        assert (world.log.trimmed > snapshot.min_applied_lsn) == (needs_trim and outage)

    monkeypatch.setattr(LogTrimmer, "_why_not_from_peers", lambda _: None)  # There is no fabric.
    monkeypatch.setattr(snapshotter, "allows_trim", lambda *_, **__: False)
    run(main, options=options(None))


def test_a_deposed_leader_takes_no_snapshot_for_a_trim(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: only a leader exports. How: it loses the lead while it asks for the trim point."""

    async def main(world: World) -> None:
        bucket = world.add_bucket()
        one, two = await world.add_workers(2)
        await world.elect(one)
        await write(one, 10)
        asked, deposed = asyncio.Event(), asyncio.Event()

        async def trim_point(*_: object) -> int:
            asked.set()
            await deposed.wait()
            return 0

        monkeypatch.setattr(MemoryLogs, "trim_point", trim_point)
        one.needs_trim = True
        await asked.wait()
        await world.elect(two)
        await world.caught_up(one, two)
        deposed.set()
        await asyncio.sleep(30)
        assert not bucket.objects

    run(main, options=options(None))


def test_no_snapshots_follow_each_other_for_a_log_that_stays() -> None:
    """Goal: a full disk causes no endless uploads. How: the mode needs a replica that is down."""

    async def main(world: World) -> None:
        world.add_bucket()
        one, two = await world.add_workers(2)
        await world.elect(one)
        two.kill()
        one.needs_trim = True
        with structlog.testing.capture_logs() as lines:
            for _ in range(5):
                await write(one, 5)
                await asyncio.sleep(20)
        assert [line["event"] for line in lines].count("snapshot published") == 1
        assert world.log.trimmed == 0

    run(main, options=options(DurabilityMode.SNAPSHOT_AND_REPLICA_SET))


def test_a_replica_that_is_down_keeps_the_log_where_all_count() -> None:
    """Goal: replica-set-only waits for every replica. How: one is down for long; it comes back
    and finds all records."""

    async def main(world: World) -> None:
        one, two = await world.add_workers(2)
        await world.elect(one)
        two.kill()
        await write(one, 10)
        await asyncio.sleep(600)
        assert world.log.trimmed == 0
        await two.boot()
        await world.order(one)
        await world.caught_up(two)
        await asyncio.sleep(300)
        assert world.log.trimmed >= 10
        assert two.hash() == one.hash()

    run(main, options=options(DurabilityMode.REPLICA_SET_ONLY))


def test_a_trim_waits_for_the_disk_of_each_replica(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: records that a follower has only applied are kept. How: its flush hangs."""
    flush = PartitionStore.flush

    async def main(world: World) -> None:
        one, two = await world.add_workers(2)
        is_repaired = asyncio.Event()

        async def hanging(store: PartitionStore) -> None:
            if current_incarnation.get().host == two.host:
                await is_repaired.wait()
            await flush(store)

        monkeypatch.setattr(PartitionStore, "flush", hanging)
        await world.elect(one)
        await write(one, 10)
        await world.caught_up(two)
        await asyncio.sleep(300)
        assert world.log.trimmed == 0
        is_repaired.set()
        await asyncio.sleep(300)
        assert world.log.trimmed >= 10

    run(main, options=options(DurabilityMode.REPLICA_SET_ONLY))


def test_a_trim_waits_for_the_target_of_a_move() -> None:
    """Goal: the next replica set counts like the current one. How: its only node is down."""

    async def main(world: World) -> None:
        one, two = await world.add_workers(2)
        world.place(1)
        two.kill()
        epoch = world.metadata.epoch(P0)
        moving = epoch.reconfigure(epoch.current.replication, (two.id,), 0)
        world.metadata.values[epoch_metadata_key(P0)] = encode_epoch_metadata(moving, P0)
        await world.elect(one, to=[one])
        await write(one, 10)
        await asyncio.sleep(300)
        assert world.log.trimmed == 0
        await two.boot()
        await world.order(one)
        await asyncio.sleep(300)
        assert world.log.trimmed >= 10

    run(main, options=options(DurabilityMode.REPLICA_SET_ONLY))


@pytest.mark.parametrize(("interval_ms", "warnings"), [(0, 1), (None, 0), (3_600_000, 0)])
def test_a_destination_with_only_manual_snapshots_is_logged(
    interval_ms: int | None, warnings: int
) -> None:
    """Goal: once, because no trim will come. How: two replicas, a repository, several rounds."""

    async def main(world: World) -> None:
        world.add_bucket()
        with structlog.testing.capture_logs() as lines:
            one, _ = await world.add_workers(2)
            await world.elect(one)
            await asyncio.sleep(120)
        assert [line.get("reason") for line in lines].count(NO_SNAPSHOT_INTERVAL) == warnings

    snapshots = SnapshotOptions(destination="s3://snapshots/shop", snapshot_interval_ms=interval_ms)
    run(main, options=replace(options(None), snapshots=snapshots))


def test_a_destination_alone_gives_trims() -> None:
    """Goal: the default interval takes snapshots. How: two replicas, and only a destination."""

    async def main(world: World) -> None:
        world.add_bucket()
        one, _ = await world.add_workers(2)
        await world.elect(one)
        for number in range(20):
            await one.patch("k", value=str(number))
        await until(lambda: world.log.trimmed > 0, 1800)

    snapshots = SnapshotOptions(destination="s3://snapshots/shop")
    run(main, options=replace(options(None), snapshots=snapshots))


@pytest.mark.parametrize(
    ("mode", "reason"),
    [
        (DurabilityMode.NONE, "worker.durability-mode is none"),
        (DurabilityMode.REPLICA_SET_ONLY, None),
        (DurabilityMode.SNAPSHOT_ONLY, "configured, and worker.durability-mode is snapshot-only"),
        (None, "configured, and worker.snapshots.from-peers is off"),
    ],
)
def test_the_setting_that_keeps_a_log_for_ever_is_named(
    mode: DurabilityMode | None, reason: str | None
) -> None:
    """Goal: `doctor` says what to change before the disk fills. How: modes without a repository."""

    async def main(world: World) -> None:
        one, _ = await world.add_workers(2)
        await world.order(one)
        named = one.manager._why_untrimmed(P0)
        assert named is None if reason is None else str(named).endswith(reason)

    run(main, options=options(mode))

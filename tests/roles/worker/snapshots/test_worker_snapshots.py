"""Snapshots of workers: taken by request and by policy, and what replicas do with them."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from itertools import pairwise

import pytest
import structlog

from restate_node.roles.worker.snapshots.snapshotter import REFRESH_INTERVAL_S
from restate_node.runtime.simulated.objects import ObjectFaults, ObjectStoreQuirks, SimObjectStore
from restate_node.types.log.records import pack
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.processors import ReplayStatus
from restate_node.types.options.snapshots import SnapshotOptions
from restate_node.types.options.worker import WorkerOptions
from restate_node.types.wal import Envelope, RecordComparison
from restate_node.wire.wal import encode_record
from tests.roles.worker.worker_world import P0, Worker, World, run


async def leader_with_records(world: World, count: int = 10) -> Worker:
    """One of two workers leads and has applied some records; the other is down."""
    world.add_bucket()
    one, two = await world.add_workers(2)
    two.kill()
    await world.elect(one, to=[one])
    for number in range(count):
        await one.patch("k", value=str(number))
    await world.caught_up(one)
    return one


def test_a_leader_publishes_what_it_has_applied() -> None:
    """Goal: a snapshot of the applied position, known as archived, nothing left on the disk; at the
    same position the same one. How: ask twice, write, ask again."""

    async def main(world: World) -> None:
        one = await leader_with_records(world)
        assert world.bucket is not None
        first = await one.snapshot()
        status = await one.status()
        assert status is not None
        assert first.min_applied_lsn == status.applied_lsn == status.archived_lsn
        latest = json.loads(world.bucket.objects["prefix/0/latest.json"])
        assert latest["snapshot_id"] == first.snapshot_id
        assert not [path for path in one.volume.files if "snapshots" in path]
        assert await one.snapshot() == first
        await one.patch("k", value="later")
        assert await one.snapshot(at_least=first.min_applied_lsn) == first
        second = await one.snapshot(at_least=first.min_applied_lsn + 1)
        assert second.min_applied_lsn == first.min_applied_lsn + 1

    run(main)


@pytest.mark.parametrize("gone", ["prefix/", "latest.json", "metadata.json", "files"])
@pytest.mark.parametrize("is_asked", [False, True])
def test_a_snapshot_that_vanishes_is_published_again(gone: str, is_asked: bool) -> None:
    """Goal: once, without a policy or new calls, and a replica starts from it. How: delete objects
    behind a trimmed log, and wait, or ask for a snapshot at the same position."""

    async def main(world: World) -> None:
        one = await leader_with_records(world)
        assert world.bucket is not None
        world.log.trimmed = (await one.snapshot()).min_applied_lsn
        await asyncio.sleep(1)
        for key in list(world.bucket.objects):
            if gone in key or (gone == "files" and not key.endswith(".json")):
                world.bucket.remove(key)
        with structlog.testing.capture_logs() as lines:
            await (one.snapshot() if is_asked else asyncio.sleep(700))
        assert [line["event"] for line in lines if "snapshot" in line["event"]] == [
            "snapshot missing from the repository; publishing a new one",
            "snapshot published",
        ]
        two = world.workers[1]
        await two.boot()
        await world.order(one)
        await world.caught_up(two)
        assert two.hash() == one.hash()

    run(main)


@pytest.mark.parametrize(("records", "running_s"), [(None, 20), (1000, 0)])
def test_a_snapshot_vanishes_while_the_nodes_are_down(records: int | None, running_s: int) -> None:
    """Goal: it is published again. How: only the durable point, or the trim point, tells of it."""

    async def main(world: World) -> None:
        one = await leader_with_records(world)
        world.log.trimmed = (await one.snapshot()).min_applied_lsn
        await asyncio.sleep(running_s)
        one.kill()
        bucket = world.add_bucket()
        await one.boot()
        await world.elect(one, to=[one])
        await asyncio.sleep(10)
        assert "prefix/0/latest.json" in bucket.objects

    snapshots = SnapshotOptions(snapshot_interval_num_records=records)
    run(main, options=WorkerOptions(snapshots=snapshots))


def test_requests_that_cannot_be_met_say_why() -> None:
    """Goal: no leader here, not that far, store away: an error each, and the leader goes on.
    How: ask a follower, ask beyond the log, ask during an outage."""

    async def main(world: World) -> None:
        one = await leader_with_records(world)
        with pytest.raises(RpcFailure, match="Applied LSN below the target LSN: 11 < 999 for"):
            await one.snapshot(at_least=999)
        assert world.bucket is not None
        world.bucket.faults = ObjectFaults(refused_probability=1.0)
        with pytest.raises(RpcFailure) as failed:
            await one.snapshot()
        assert failed.value.code is RpcCode.FAILED
        world.bucket.faults = ObjectFaults()
        await one.patch("k", value="on")
        await one.snapshot()
        two = world.workers[1]
        await two.boot()
        await world.order(one)
        await world.caught_up(two)
        with pytest.raises(RpcFailure, match="is not led by this node"):
            await two.snapshot()

    run(main)


def test_without_a_repository_there_are_no_snapshots() -> None:
    """Goal: a refusal that names the setting. How: a leader without a repository."""

    async def main(world: World) -> None:
        (one,) = await world.add_workers(1)
        await world.elect(one)
        with pytest.raises(RpcFailure, match="no snapshot repository is configured") as refused:
            await one.snapshot()
        assert refused.value.code is RpcCode.FORBIDDEN

    run(main)


def test_a_replica_behind_the_trim_point_starts_from_a_snapshot() -> None:
    """Goal: no record is missing in the end. How: a replica that has applied some records is
    down while more come, a snapshot is published and the log trimmed; it must equal the leader."""

    async def main(world: World) -> None:
        one = await leader_with_records(world)
        two = world.workers[1]
        await two.boot()
        await world.order(one)
        await world.caught_up(two)
        two.kill()
        for number in range(20):
            await one.patch(f"k{number}", value="late")
        snapshot = await one.snapshot()
        await one.patch("k", value="behind the snapshot")
        world.log.trimmed = snapshot.min_applied_lsn
        await two.boot()
        with structlog.testing.capture_logs() as lines:
            await world.order(one)
            await world.caught_up(two)
        assert any(line.get("snapshot") == snapshot.snapshot_id for line in lines)
        assert two.hash() == one.hash()

    run(main)


def test_a_new_replica_starts_from_a_snapshot_even_if_the_log_is_whole() -> None:
    """Goal: no replay of what a snapshot holds. How: publish, then boot a node without state."""

    async def main(world: World) -> None:
        one = await leader_with_records(world)
        snapshot = await one.snapshot()
        two = world.workers[1]
        await two.boot()
        with structlog.testing.capture_logs() as lines:
            await world.order(one)
            await world.caught_up(two)
        assert any(line.get("snapshot") == snapshot.snapshot_id for line in lines)
        assert two.hash() == one.hash()

    run(main)


@pytest.mark.parametrize(
    ("publish", "line"),
    [
        (False, "A log trim gap was encountered, but no snapshot is available for this partition!"),
        (True, "The latest available snapshot is from an LSN before the target LSN!"),
    ],
)
def test_a_gap_that_no_snapshot_bridges_parks_until_one_does(publish: bool, line: str) -> None:
    """Goal: the exact line, no skipping, and recovery as soon as a snapshot is there. How: trim
    beyond what is published, watch, then publish."""

    async def main(world: World) -> None:
        one = await leader_with_records(world)
        if publish:
            await one.snapshot()
        await one.patch("k", value="later")
        two = world.workers[1]
        await two.boot()
        world.log.trimmed = world.log.tail.value - 1
        with structlog.testing.capture_logs() as lines:
            await world.order(one)
            await asyncio.sleep(15)
            status = await two.status()
        assert status is not None and status.replay_status is ReplayStatus.STARTING
        assert 2 <= [entry["event"] for entry in lines].count(line) <= 5
        await one.snapshot()
        await world.caught_up(two)
        assert two.hash() == one.hash()

    run(main)


def test_a_cut_download_is_never_imported() -> None:
    """Goal: short answers are noticed. How: every read comes short for a while; the replica must
    not start from them, and equal the leader later."""

    async def main(world: World) -> None:
        one = await leader_with_records(world)
        snapshot = await one.snapshot()
        world.log.trimmed = snapshot.min_applied_lsn
        assert world.bucket is not None
        world.bucket.faults = ObjectFaults(short_probability=1.0)
        two = world.workers[1]
        await two.boot()
        await world.order(one)
        await asyncio.sleep(10)
        status = await two.status()
        assert status is not None and status.applied_lsn is None
        world.bucket.faults = ObjectFaults()
        await world.caught_up(two)
        assert two.hash() == one.hash()

    run(main)


def test_the_policy_takes_snapshots_on_the_leader() -> None:
    """Goal: one per so many records, by the leader. How: write in steps, count snapshots."""

    async def main(world: World) -> None:
        one = await leader_with_records(world)
        seen: set[int | None] = set()
        for number in range(60):
            await one.patch("k", value=str(number))
            await asyncio.sleep(1)
            status = await one.status()
            assert status is not None
            seen.add(status.archived_lsn)
        taken = sorted(lsn for lsn in seen if lsn)
        assert 2 <= len(taken) <= 4
        assert all(later - former >= 20 for former, later in pairwise(taken))

    run(main, options=replace(WorkerOptions(), snapshots=SnapshotOptions(
        snapshot_interval_num_records=20
    )))  # fmt: skip


def test_replicas_that_differ_take_no_snapshots() -> None:
    """Goal: a wrong store reaches no repository. How: record a difference, and later its end."""

    async def main(world: World) -> None:
        one = await leader_with_records(world)

        async def archived_after(note: RecordComparison) -> int | None:
            world.log.append(pack([encode_record(Envelope(None, 0, note))]))
            for number in range(30):
                await one.patch("k", value=str(number))
            await asyncio.sleep(5)
            return (await one.status()).archived_lsn

        assert await archived_after(RecordComparison(5, is_equal=False)) is None
        with pytest.raises(RpcFailure, match="differ"):
            await one.snapshot()
        assert await archived_after(RecordComparison(40, is_equal=True)) > 40

    options = SnapshotOptions(snapshot_interval_num_records=20)
    run(main, options=WorkerOptions(snapshots=options))


def test_exports_of_a_former_process_are_removed() -> None:
    """Goal: crashes do not fill the disk. How: leave files in both places, boot."""

    async def main(world: World) -> None:
        world.add_bucket()
        (one,) = await world.add_workers(1)
        one.kill()
        one.volume.files["db-snapshots/0/snap/000001.sst"] = b"x"
        one.volume.files["pp-snapshots/0/000001.sst"] = b"x"
        await one.boot()
        assert not one.volume.files
        await world.elect(one)
        assert P0 in one.manager.stores()

    run(main)


def test_an_unexpected_failure_leaves_the_leader_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: no exception of a store ends a processor. How: a RuntimeError in every read."""

    async def broken(*_: object) -> None:
        raise RuntimeError("said the library")

    async def main(world: World) -> None:
        one = await leader_with_records(world)
        monkeypatch.setattr(SimObjectStore, "get", broken)
        with structlog.testing.capture_logs() as logs:
            with pytest.raises(RpcFailure, match="said the library"):
                await one.snapshot()
            await asyncio.sleep(60)
        events = {line["event"] for line in logs}
        assert "repository cannot be read" in events
        assert not [event for event in events if "processor" in event]
        await one.patch("k", value="on")

    run(main)


def test_a_failed_deletion_is_repeated_without_a_further_snapshot() -> None:
    """Goal: an idle partition leaves no old files. How: credentials expire after a snapshot."""

    async def main(world: World) -> None:
        one = await leader_with_records(world, 1)
        bucket = world.bucket
        assert bucket is not None
        old = (await one.snapshot()).snapshot_id
        await one.patch("k", value="later")
        await world.caught_up(one)
        await one.snapshot()
        bucket.quirks = ObjectStoreQuirks(has_expired_credentials=True)
        await asyncio.sleep(1)
        bucket.quirks = ObjectStoreQuirks()
        assert any(old in key for key in bucket.objects)
        await asyncio.sleep(REFRESH_INTERVAL_S + 2)
        assert not any(old in key for key in bucket.objects)

    run(main)

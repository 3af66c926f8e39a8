"""An uploader and one leader share a round, with logs in memory and no fabric.

`tests/node/test_distributed_upload.py` does the same on whole nodes, and restores the result.
"""

from __future__ import annotations

import asyncio
from random import Random
from types import SimpleNamespace

import pytest

from restate_node.protocol.backup.upload_assignment import LEADER_BACKOFF
from restate_node.roles.worker.backup import distributed_upload
from restate_node.roles.worker.backup.archive import ClusterArchive
from restate_node.roles.worker.backup.distributed_upload import UploadCoordinator, upload_share
from restate_node.roles.worker.backup.record_files import RecordFiles
from restate_node.runtime.ports import Unconditional
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.hosts import SimClock
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.objects import SimBucket
from restate_node.runtime.simulated.volume import SimVolume
from restate_node.runtime.watch import Watch
from restate_node.types.archives.backups import LogPosition, OwnershipClaim
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.log.offsets import INVALID_LSN
from restate_node.types.log.records import pack
from restate_node.types.messages.backups import RecordsUploaded, UploadRecords
from restate_node.types.messages.gossip import Leadership
from restate_node.types.partitions import PartitionTable
from restate_node.wire.backups import decode_runs
from tests.roles.worker.backup.test_archive import archive_in
from tests.roles.worker.worker_world import MemoryLogs
from tests.waiting import until
from tests.worlds import simulated

NODES = UPLOADER, LEADER = GenerationalNodeId(1, 1), GenerationalNodeId(2, 1)
"""They lead the partitions 0 and 1."""
TABLE = PartitionTable.equal_ranges(2)
CLAIM = OwnershipClaim("cluster", 7)
RECORDS = [b"%03d" % number * 10 for number in range(50)]


@pytest.fixture(autouse=True)
def small_rounds(monkeypatch: pytest.MonkeyPatch) -> None:
    """Three records of each log are a small round, and all of `RECORDS` are a large one."""
    monkeypatch.setattr(distributed_upload, "ALONE_BYTES_MAX", 500)


def logs_with(records: list[bytes]) -> MemoryLogs:
    logs = MemoryLogs()
    for partition in TABLE.partitions.values():
        logs.create(partition.log_id).append(pack(records))
    return logs


class Node:
    """The part of `BackupContext` that an upload uses."""

    def __init__(self, loop: SimLoop, me: GenerationalNodeId, bucket: SimBucket) -> None:
        disk = SimDisk(SimVolume(str(me), Random(1)), loop.boot(str(me)))
        self.worker = SimpleNamespace(me=me, clock=SimClock(loop), rng=Random(1), disk=disk)
        self.cache = SimpleNamespace(
            fingerprint=CLAIM.fingerprint,
            partition_table=Watch(TABLE),
            logs=Watch(SimpleNamespace(version=2)),
        )
        self.log = logs_with(RECORDS)
        self.alive = Watch(frozenset(NODES))
        self.leaders = Watch({log: Leadership(log, 1, node) for log, node in enumerate(NODES)})
        self.archive = archive_in(bucket)

    @property
    def history(self) -> ClusterArchive:
        return self.archive.history(CLAIM.fingerprint)


class Pair:
    """The two nodes, and the fabric between them."""

    def __init__(self, loop: SimLoop) -> None:
        self.bucket = SimBucket(Random(1))
        self.uploader, self.leader = (Node(loop, node, self.bucket) for node in NODES)
        self.uploader.fabric = self
        self.asked: list[GenerationalNodeId] = []
        self._coordinator = UploadCoordinator(self.uploader)
        self._shares: list[RecordsUploaded] = []
        self._number = 0

    async def call(
        self, node: GenerationalNodeId, request: UploadRecords, *_: object, **__: object
    ) -> RecordsUploaded:
        self.asked.append(node)
        context = self.leader if node == LEADER else self.uploader
        self._shares.append(share := await upload_share(context, None, request))
        return share

    async def round(self, count: int = len(RECORDS)) -> bool:
        """Upload the first records of both logs, and check that the named files have each once.

        Returns whether one of these files is the leader's.
        """
        await self.uploader.archive.write_claim(CLAIM, Unconditional())
        self.asked, self._shares, self._number = [], [], self._number + 1
        self.uploader.log, logs = logs_with(RECORDS[:count]), list(TABLE.partitions)
        after, ends = dict.fromkeys(logs, LogPosition(INVALID_LSN)), dict.fromkeys(logs, count)
        records = RecordFiles(self.uploader, self._number, after, ends)
        await self._coordinator.upload(records, logs)
        contents = [await self.uploader.history.read_file("records", one) for one in records.files]
        runs = [run for content in contents for run in decode_runs(content, "")]
        found = [(run.partition, record) for run in runs for record in run.batch.records()]
        assert sorted(found) == [(log, record) for log in logs for record in RECORDS[:count]]
        return any(file in records.files for share in self._shares for file in share.files)


@simulated()
async def test_only_a_large_round_is_shared(loop: SimLoop) -> None:
    """Goal: and no receipt stays. How: one round of each size, and count the files."""
    pair = Pair(loop)
    assert not await pair.round(3) and not pair.asked
    assert await pair.round() and pair.asked == [LEADER]
    assert len([key for key in pair.bucket.objects if "/records/" in key]) == 1 + 2


@pytest.mark.parametrize("is_claimed", [False, True])
@simulated()
async def test_files_at_another_destination_are_not_named(loop: SimLoop, is_claimed: bool) -> None:
    """Goal: the uploader reads those records itself, and a foreign bucket stays empty. How: the
    leader has another bucket, without the claim or with a copy of it.
    """
    pair, other = Pair(loop), SimBucket(Random(2))
    pair.leader.archive = archive_in(other)
    if is_claimed:
        await pair.leader.archive.write_claim(CLAIM, Unconditional())
    assert not await pair.round() and pair.asked == [LEADER]
    assert bool(other.objects) is is_claimed


@simulated()
async def test_a_leader_waits_for_the_chains_of_the_uploader(loop: SimLoop) -> None:
    """Goal: no backup has records that a forced seal has dropped. How: the leader reads other
    records until it learns the new chains.
    """
    pair = Pair(loop)
    pair.leader.cache.logs.set(SimpleNamespace(version=1))
    pair.leader.log = logs_with([*RECORDS[:-1], b"dropped"])
    uploading = asyncio.create_task(pair.round())
    await until(lambda: pair.asked)
    await asyncio.sleep(1)
    pair.leader.log = logs_with(RECORDS)
    pair.leader.cache.logs.set(pair.uploader.cache.logs.value)
    assert await uploading


@simulated()
async def test_a_leader_waits_for_the_partition_table(loop: SimLoop) -> None:
    """Goal: a node that has just started uploads its share. How: the table arrives late."""
    pair = Pair(loop)
    pair.leader.cache.partition_table.set(PartitionTable(0, {}))
    loop.call_later(1, pair.leader.cache.partition_table.set, TABLE)
    assert await pair.round()


@simulated()
async def test_a_leader_that_reads_too_little_is_asked_ever_less_often(loop: SimLoop) -> None:
    """Goal: it delays few rounds. How: its logs do not answer, and a round follows each pause."""
    pair = Pair(loop)
    pair.leader.log = MemoryLogs()
    for failures in range(3):
        assert not await pair.round() and pair.asked == [LEADER]
        await asyncio.sleep(LEADER_BACKOFF.exact_pause_s(failures) - 2)
        assert not await pair.round() and not pair.asked
        await asyncio.sleep(2)

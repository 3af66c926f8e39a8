"""Brings the stores of a full backup to a consistent cut, in a directory of the local disk.

    find_cut    records ─▶ spool
                each store: download ─▶ read all rows ─▶ replay to the floor ─▶ a copy of it
                            replays on, and is observed ─▶ traffic ─▶ cut
    reach_cut   each store: replay from the floor to the cut

Only a replay shows where a message was created. So the few seconds above the floor are replayed
twice. All before them are replayed once, by jobs on all cores.

Drives `protocol.backup.consistent_cut`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, TypeVar

from restate_node.protocol.backup.consistent_cut import MessageHistory, consistent_cut
from restate_node.protocol.backup.cut_bounds import CutBounds
from restate_node.protocol.backup.restore_time import work_ms
from restate_node.protocol.partition.rows.tables import CorruptTable
from restate_node.roles.worker.backup.archive import ClusterArchive
from restate_node.roles.worker.backup.offline_store import OfflineStore, opened
from restate_node.roles.worker.backup.replay_job import ReplayJob, ReplayResult
from restate_node.roles.worker.backup.spool import Spool
from restate_node.roles.worker.backup.workspace import Workspace
from restate_node.roles.worker.comparison.hashing import ScanJob, ScanResult
from restate_node.roles.worker.snapshots.exports import DiskDirectory
from restate_node.roles.worker.snapshots.transfer import side_by_side
from restate_node.roles.worker.store_jobs import JobFailure, JobFailureCause
from restate_node.runtime.cooperative import run_steps
from restate_node.runtime.ports import StoreCorrupted
from restate_node.types.archives.backups import (
    BackupError,
    CorruptBackup,
    RestoreRefused,
    StoreCheckpoint,
)
from restate_node.types.data_format import objection
from restate_node.types.ids import LogId, PartitionId
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.comparisons import RowHashes
from restate_node.types.partitions import FIRST_VERSION, Partition, PartitionTable
from restate_node.types.wal import (
    ApplyBatchControl,
    ApplyControl,
    AttemptProgress,
    Envelope,
    Invoke,
)

Result = TypeVar("Result")

STORES_AT_ONCE_MIN: Final = 4
"""The least number of stores on the disk at a time, so that some are downloaded while others are
replayed."""


def stores_at_once(workspace: Workspace) -> int:
    """How many stores a rebuild has on the disk at a time, if it does not keep them all."""
    return max(STORES_AT_ONCE_MIN, workspace.jobs.processes_max + 1)


async def fetch_store(
    history: ClusterArchive, copy: StoreCheckpoint, workspace: Workspace, path: str
) -> ScanResult:
    """Download a store, and read all its rows. Raises FAILURES."""
    await history.read_store(copy.directory, copy.files, DiskDirectory(workspace.disk, path))
    return _result(copy, await workspace.jobs.run(ScanJob(path, copy.partition), ScanResult))


class StoreRebuilder:
    """Rebuilds the stores from one full backup. Its owner closes it. Methods raise FAILURES; after
    CorruptBackup, an earlier full backup may work.
    """

    def __init__(
        self,
        history: ClusterArchive,
        window: CutBounds,
        workspace: Workspace,
        marks: Mapping[PartitionId, Lsn] | None = None,
    ) -> None:
        """Prepare to rebuild the stores of the window's full backup.

        `marks` has an LSN for each partition. If the replay passes that LSN, the rows are hashed
        there.
        """
        partitions = {
            copy.partition: Partition(copy.partition, LogId(copy.partition), copy.key_range)
            for copy in window.base.full.stores
        }
        self.table = PartitionTable(FIRST_VERSION, partitions)
        self.spool = Spool(workspace.disk, f"{workspace.path}/records", history)
        self.rows = 0
        """The number of rows in the full backup."""
        self.records = 0
        """The number of records that were applied to the stores."""
        self.observed = 0
        """The number of records that were applied to the stores' copies."""
        self.named: set[str] = set()
        """The deployments and services that the last records before the cut name."""
        self.hashes: dict[PartitionId, RowHashes] = {}
        self._history = history
        self._window = window
        self._workspace = workspace
        self._marks = marks or {}

    def path_of(self, partition: PartitionId) -> str:
        """The directory of the partition's store."""
        return f"{self._workspace.path}/stores/{partition}"

    async def find_cut(self, *, keeps_stores: bool) -> dict[PartitionId, Lsn]:
        """Replay all partitions, and find the consistent cut: the last LSN to restore for each."""
        full, progress = self._window.base.full, self._workspace.progress
        if (reason := objection(max(copy.format for copy in full.stores))) is not None:
            raise BackupError(f"the full backup {full.name} has {reason}")
        await self.spool.fill(self._window, progress)
        traffic: dict[PartitionId, MessageHistory] = {}

        async def survey(copy: StoreCheckpoint) -> None:
            await self._reach_floor(copy)
            try:
                traffic[copy.partition] = await self._survey(copy)
            except (StoreCorrupted, CorruptTable) as error:
                raise _damaged(copy, str(error)) from None
            if not keeps_stores:
                await self._workspace.disk.discard(self.path_of(copy.partition))

        # The longest replay begins first, so that no core is left with it at the end.
        stores = sorted(full.stores, key=self._work_ms, reverse=True)
        progress.begin("replaying partitions", sum(map(self._work_ms, stores)))
        await side_by_side(stores, survey, stores_at_once(self._workspace))
        return await run_steps(consistent_cut(dict(sorted(traffic.items()))))

    async def reach_cut(self, offline: OfflineStore, cut: Lsn) -> None:
        """Apply the remaining records up to `cut` to a store that `find_cut` has kept."""
        for _, envelope, written in self._records(offline, cut):
            self.named.update(_names_in(envelope))
            offline.apply(envelope, written)
            self.records += 1
            await offline.throttle()

    async def aclose(self) -> None:
        await self.spool.aclose()

    # ------------------------------------------------------------ up to the floor

    def _work_ms(self, copy: StoreCheckpoint) -> int:
        start, floor = self._window.start, self._window.floor(copy.partition)
        records = max(0, floor - start.positions[copy.partition].lsn) if start else 0
        return 1 + work_ms(records=records, size_bytes=copy.size_bytes)

    async def _reach_floor(self, copy: StoreCheckpoint) -> None:
        number, workspace = copy.partition, self._workspace
        path, floor = self.path_of(number), self._window.floor(number)
        left_ms = self._work_ms(copy)

        def advance(done_ms: int) -> None:
            nonlocal left_ms
            workspace.progress.done += min(done_ms, left_ms)
            left_ms -= min(done_ms, left_ms)

        async def replay(applied: Lsn, last: Lsn) -> Lsn:
            if applied < last:
                job = ReplayJob(
                    path, self.table.partitions[number], f"{path}-records", last, keeps_index
                )
                await self.spool.copy_to(job.spool_path)
                outcome = await workspace.jobs.run(
                    job, ReplayResult, lambda n: advance(work_ms(records=n))
                )
                await workspace.disk.discard(job.spool_path)
                self._check_reached(number, _result(copy, outcome).applied, last)
                self.records += last - applied
            return max(applied, last)

        read = await fetch_store(self._history, copy, workspace, path)
        advance(work_ms(size_bytes=copy.size_bytes))
        self.rows += read.rows
        applied, keeps_index = read.applied, floor - read.applied <= read.rows
        if applied <= (mark := self._marks.get(number, Lsn(-1))) <= max(applied, floor):
            applied = await replay(applied, mark)
            hashed = await workspace.jobs.run(ScanJob(path, number, with_hashes=True), ScanResult)
            if (hashes := _result(copy, hashed).hashes) is not None:
                self.hashes[number] = hashes
        await replay(applied, floor)
        advance(left_ms)

    # ------------------------------------------------------------ above the floor

    async def _survey(self, copy: StoreCheckpoint) -> MessageHistory:
        disk, partition = self._workspace.disk, self.table.partitions[copy.partition]
        path, ceiling = self.path_of(partition.id), self._window.ceiling(partition.id)
        async with opened(disk, path, partition) as offline:
            if offline.applied > ceiling:
                raise CorruptBackup(f"the store in {copy.directory} is ahead of its log")
            traffic = MessageHistory(partition.id, self.table, offline.rows)
            if offline.applied == ceiling:
                return traffic
            await offline.store.export(trial := f"{path}-trial")
        async with opened(disk, trial, partition) as offline:
            await self._observe(offline, traffic)
        await disk.discard(trial)
        return traffic

    async def _observe(self, offline: OfflineStore, traffic: MessageHistory) -> None:
        number = offline.partition.id
        for lsn, envelope, written in self._records(offline, self._window.ceiling(number)):
            if self._window.is_too_late(number, lsn, envelope.at_ms):
                return
            traffic.before(lsn, envelope, offline.rows)
            offline.apply(envelope, written)
            traffic.after(lsn, offline.rows)
            self.observed += 1
            await offline.throttle()

    def _records(self, offline: OfflineStore, last: Lsn) -> Iterator[tuple[Lsn, Envelope, int]]:
        """Yield the records up to `last` that the store lacks, each with its data format.

        The caller must apply each record.
        """
        yield from self.spool.between(offline.partition.id, offline.applied, last)
        self._check_reached(offline.partition.id, offline.applied, last)

    def _check_reached(self, partition: PartitionId, applied: Lsn, last: Lsn) -> None:
        if applied < last:
            raise self.spool.missing(f"record {applied + 1} of partition {partition} is missing")


def _result(copy: StoreCheckpoint, outcome: Result | JobFailure) -> Result:
    if not isinstance(outcome, JobFailure):
        return outcome
    match outcome.cause:
        case JobFailureCause.DAMAGE:
            raise _damaged(copy, outcome.reason)
        case JobFailureCause.RECORD:
            raise BackupError(outcome.reason)
        case JobFailureCause.MACHINE:
            raise RestoreRefused(outcome.reason)


def _damaged(copy: StoreCheckpoint, reason: str) -> CorruptBackup:
    return CorruptBackup(f"the store in {copy.directory} is damaged: {reason}")


def _names_in(envelope: Envelope) -> list[str]:
    match envelope.command:
        case Invoke(invocation):
            return [invocation.target.service]
        case AttemptProgress(pinned=pinned) if pinned is not None:
            return [pinned.deployment]
        case ApplyControl(deployment=str(deployment)) | ApplyBatchControl(
            ApplyControl(deployment=str(deployment))
        ):
            return [deployment]
        case _:
            return []

"""Brings the stores of a full backup to a consistent cut, in a directory of the local disk.

    find_cut    records ─▶ spool
                each store: download ─▶ replay to the floor ─▶ a copy of it replays on, and is
                            observed ─▶ traffic ─▶ cut
    reach_cut   each store: replay from the floor to the cut

Only a replay shows where a message was created. So the few seconds above the floor are replayed
twice, and all before them once.

Drives `protocol.backup.cut`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from restate_node.protocol.backup.cut import Traffic, consistent_cut
from restate_node.protocol.backup.ranges import Base
from restate_node.protocol.backup.window import Window
from restate_node.protocol.partition.tables import CorruptTable
from restate_node.roles.worker.backup.archive import ARCHIVE_FAILURES, History
from restate_node.roles.worker.backup.offline_store import OfflineStore, opened
from restate_node.roles.worker.backup.spool import Spool
from restate_node.roles.worker.snapshots.taking import DiskDirectory
from restate_node.roles.worker.snapshots.transfer import side_by_side
from restate_node.runtime.ports import Disk, StoreDamaged, StoreError
from restate_node.runtime.steps import run_steps
from restate_node.types.backups import BackupError, DamagedBackup, Progress, StoreCopy
from restate_node.types.data_format import NewerFormat, objection
from restate_node.types.ids import LogId, PartitionId
from restate_node.types.log.offsets import Lsn
from restate_node.types.partitions import FIRST_VERSION, Partition, PartitionTable
from restate_node.types.wal import AttemptProgress, Envelope, Invoke, Operate
from restate_node.wire.wal import decode_record, format_of_record

STORES_AT_ONCE_MAX: Final = 4
FAILURES: Final = (*ARCHIVE_FAILURES, StoreError, CorruptTable, NewerFormat)
"""All that an operation on a backup may raise. Each has a message for operators."""


class Workshop(msgspec.Struct, frozen=True):
    """A directory for one operation, which removes it."""

    disk: Disk
    path: str
    progress: Progress

    def check_space(self, needed_bytes: int) -> None:
        """Raises BackupError, StoreError."""
        if (free_bytes := self.disk.space().free_bytes) < needed_bytes:
            raise BackupError(
                f"this needs {needed_bytes >> 20} MiB on the disk, which has {free_bytes >> 20} "
                "MiB free"
            )


class Reconstruction:
    """From one full backup. Its owner closes it. Methods raise FAILURES; after DamagedBackup, an
    earlier full backup may work.
    """

    def __init__(self, history: History, base: Base, workshop: Workshop) -> None:
        partitions = {
            copy.partition: Partition(copy.partition, LogId(copy.partition), copy.key_range)
            for copy in base.full.stores
        }
        self.table = PartitionTable(FIRST_VERSION, partitions)
        self.records = 0
        """How many were applied to the stores."""
        self.observed = 0
        """How many were applied to their copies."""
        self.named: set[str] = set()
        """The deployments and services that the last records before the cut name."""
        self._history = history
        self._base = base
        self._workshop = workshop
        self._spool = Spool(workshop.disk, f"{workshop.path}/records", history)

    @property
    def damages(self) -> list[str]:
        """The damaged files that were not needed."""
        return self._spool.damages

    def path_of(self, partition: PartitionId) -> str:
        """Where its store is."""
        return f"{self._workshop.path}/stores/{partition}"

    async def find_cut(
        self, at_ms: int | None, *, keeps_stores: bool
    ) -> tuple[Window, dict[PartitionId, Lsn]]:
        """The cut for a time. None is the newest."""
        stores, progress = self._base.full.stores, self._workshop.progress
        if (reason := objection(max(copy.format for copy in stores))) is not None:
            raise BackupError(f"the full backup {self._base.full.name} has {reason}")
        window = await self._spool.fill(self._base, at_ms, progress)
        traffic: dict[PartitionId, Traffic] = {}

        async def survey(copy: StoreCopy) -> None:
            try:
                traffic[copy.partition] = await self._survey(copy, window)
            except (StoreDamaged, CorruptTable) as error:
                raise DamagedBackup(f"the store in {copy.directory} is damaged: {error}") from None
            if not keeps_stores:
                await self._workshop.disk.discard(self.path_of(copy.partition))
            progress.done += 1

        progress.begin("replaying partitions", len(stores))
        await side_by_side(stores, survey, STORES_AT_ONCE_MAX)
        return window, await run_steps(consistent_cut(dict(sorted(traffic.items()))))

    async def reach_cut(self, offline: OfflineStore, cut: Lsn) -> None:
        """Apply the records above the floor to a store that was kept."""
        for _, envelope, written in self._records(offline, cut):
            self.named.update(_names_in(envelope))
            offline.apply(envelope, written)
            self.records += 1
            await offline.pace()

    async def aclose(self) -> None:
        await self._spool.aclose()

    async def _survey(self, copy: StoreCopy, window: Window) -> Traffic:
        disk, partition = self._workshop.disk, self.table.partitions[copy.partition]
        path = self.path_of(partition.id)
        await self._history.read_store(copy.directory, copy.files, DiskDirectory(disk, path))
        async with opened(disk, path, partition) as offline:
            for _, envelope, written in self._records(offline, window.floor(partition.id)):
                offline.apply(envelope, written)
                self.records += 1
                await offline.pace()
            await offline.commit()
            if offline.applied > window.ceiling(partition.id):
                raise DamagedBackup(f"the store in {copy.directory} is ahead of its log")
            traffic = Traffic(partition.id, self.table, offline.rows)
            if offline.applied == window.ceiling(partition.id):
                return traffic
            await offline.store.export(trial := f"{path}-trial")
        async with opened(disk, trial, partition) as offline:
            await self._observe(offline, window, traffic)
        await disk.discard(trial)
        return traffic

    async def _observe(self, offline: OfflineStore, window: Window, traffic: Traffic) -> None:
        number = offline.partition.id
        for lsn, envelope, written in self._records(offline, window.ceiling(number)):
            if window.is_too_late(number, lsn, envelope.at_ms):
                return
            traffic.before(lsn, envelope, offline.rows)
            offline.apply(envelope, written)
            traffic.after(lsn, offline.rows)
            self.observed += 1
            await offline.pace()

    def _records(self, offline: OfflineStore, last: Lsn) -> Iterator[tuple[Lsn, Envelope, int]]:
        """The records that the store lacks, each with its format."""
        number = offline.partition.id
        for lsn, record in self._spool.records(number, offline.applied, last):
            envelope = decode_record(record)
            if not isinstance(envelope, Envelope):
                raise BackupError(f"record {lsn} of partition {number}: {envelope.reason}")
            yield lsn, envelope, format_of_record(record)


def _names_in(envelope: Envelope) -> list[str]:
    match envelope.command:
        case Invoke(invocation):
            return [invocation.target.service]
        case AttemptProgress(pinned=pinned) if pinned is not None:
            return [pinned.deployment]
        case Operate(deployment=str(deployment)):
            return [deployment]
        case _:
            return []

"""The records of a series on the local disk, sorted by partition and LSN.

An increment has records of all logs, but partitions are replayed one after the other. So each file
is downloaded once, into a store that needs no memory for its size.

A corrupted file is only noted. A restore fails when it needs one of its records.

Drives `protocol.backup.cut_bounds`.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from restate_node.protocol.backup.cut_bounds import CutBounds
from restate_node.protocol.backup.recovery_windows import advice_to_stop_at
from restate_node.roles.worker.backup.archive import ClusterArchive
from restate_node.roles.worker.replica.partition_store import BUSY_PAUSE_S
from restate_node.roles.worker.snapshots.transfer import side_by_side
from restate_node.runtime.ports import Disk, StoreBusy, StoreOptions
from restate_node.types.archives.backups import (
    ArchivedRun,
    BackupError,
    CorruptBackup,
    Increment,
    Progress,
)
from restate_node.types.archives.snapshots import SnapshotFile
from restate_node.types.ids import PartitionId
from restate_node.types.log import records
from restate_node.types.log.offsets import Lsn
from restate_node.types.wal import Envelope
from restate_node.wire.backups import decode_runs
from restate_node.wire.wal import decode_record, format_of_record

FAMILY: Final = "runs"
INCREMENTS_AT_ONCE: Final = 16
DAMAGES_MAX: Final = 100
DAMAGES_SHOWN_MAX: Final = 3
SCAN_ROWS_MAX: Final = 64

_KEY: Final = struct.Struct(">IQ")
"""The layout of a key: a partition, and the last LSN of a run."""


class SpooledRecords:
    """The store of a spool, or a copy of it. Its owner closes it. Methods raise StoreError."""

    def __init__(self, disk: Disk, path: str) -> None:
        self._store = disk.open_store(path, StoreOptions((FAMILY,), write_ahead_log=False))

    def between(
        self, partition: PartitionId, after: Lsn, last: Lsn
    ) -> Iterator[tuple[Lsn, Envelope, int]]:
        """Yield the records of a log after `after` and up to `last`, each with its data format.

        It stops early at a missing record. Raises BackupError.
        """
        following, end = after + 1, _KEY.pack(partition + 1, 0)
        while following <= last:
            start = _KEY.pack(partition, following)
            rows = self._store.scan(FAMILY, start, end, rows_max=SCAN_ROWS_MAX, cached=False)
            runs = [msgspec.msgpack.decode(row, type=ArchivedRun) for _, row in rows]
            if not runs or runs[0].first > following:
                return
            for run in runs:
                for lsn, record in enumerate(records.iterate(run.batch.body), run.first):
                    if lsn == following <= last:
                        yield Lsn(lsn), _decoded(partition, lsn, record), format_of_record(record)
                        following += 1

    async def copy_to(self, path: str) -> None:
        await self._store.checkpoint(path)

    async def aclose(self) -> None:
        await self._store.close()


class Spool(SpooledRecords):
    """Downloads the records of a series into a store on the local disk."""

    def __init__(self, disk: Disk, path: str, history: ClusterArchive) -> None:
        super().__init__(disk, path)
        self.damages: list[str] = []
        self.files = 0
        self.size_bytes = 0
        self._disk = disk
        self._history = history
        self._last_good: Increment | None = None
        self._full_last = 0

    async def fill(self, window: CutBounds, progress: Progress) -> None:
        """Download the records that a restore to the window's time needs.

        Raises BackupError, ObjectStoreError.
        """
        base, self._full_last = window.base, window.base.full.last
        numbers = range(base.full.first, base.end.number + 1)
        progress.begin("downloading records", len(numbers))
        for start in numbers[::INCREMENTS_AT_ONCE]:
            for increment in await self._download(numbers, start):
                if window.has_reached_time:
                    break
                if isinstance(increment, CorruptBackup):
                    self._note(increment)
                else:
                    window.add(increment)
                    self._last_good = self._last_good if self.damages else increment
                    progress.done += 1
            if window.has_reached_time:
                break
        if not window.is_anchored:
            raise self.missing("the increments that complete the full backup are missing")
        window.check_time()
        await self._store.flush()
        await self._store.compact()  # Otherwise each of its copies would do that.

    def missing(self, what: str) -> BackupError:
        """Build the error for a record that the restore needs and the backup lacks.

        It is not a CorruptBackup: falling back to an earlier full backup would not help, because
        that needs the same records.
        """
        good = self._last_good
        has_time = good is not None and good.number > self._full_last
        advice = f"; {advice_to_stop_at(good.complete_ms)}" if good is not None and has_time else ""
        causes = ", ".join(self.damages[:DAMAGES_SHOWN_MAX]) or "no increment has it"
        return BackupError(f"{what}: {causes}{advice}")

    async def _download(self, numbers: range, start: int) -> list[Increment | CorruptBackup]:
        """Download some increments, and store their intact records. Returns them in order."""
        found: dict[int, list[Increment | CorruptBackup]] = {}

        async def download(number: int) -> None:
            outcomes = found[number] = []
            try:
                increment = await self._history.increment(number)
            except CorruptBackup as damage:
                outcomes.append(damage)
                return
            for file in increment.files:
                try:
                    await self._add(file)
                except CorruptBackup as damage:
                    outcomes.append(damage)
            outcomes.append(increment)
            self.files += 1 + len(increment.files)
            self.size_bytes += sum(file.size_bytes for file in increment.files)

        await side_by_side(range(start, min(start + INCREMENTS_AT_ONCE, numbers.stop)), download)
        return [outcome for number in sorted(found) for outcome in found[number]]

    async def _add(self, file: SnapshotFile) -> None:
        content = await self._history.read_file("records", file)
        runs = await self._disk.in_thread(lambda: decode_runs(content, file.name))

        def write() -> None:
            batch = self._store.batch()
            for run in runs:
                batch.put(FAMILY, _KEY.pack(run.partition, run.last), msgspec.msgpack.encode(run))
            self._store.write(batch)

        await when_not_busy(write)

    def _note(self, damage: CorruptBackup) -> None:
        if len(self.damages) < DAMAGES_MAX:
            self.damages.append(str(damage))


def _decoded(partition: PartitionId, lsn: int, record: memoryview) -> Envelope:
    envelope = decode_record(record)
    if not isinstance(envelope, Envelope):
        raise BackupError(f"record {lsn} of partition {partition}: {envelope.reason}")
    return envelope


async def when_not_busy(write: Callable[[], None]) -> None:
    """Repeat a write until the store takes it."""
    while True:
        try:
            return write()
        except StoreBusy:
            await asyncio.sleep(BUSY_PAUSE_S)

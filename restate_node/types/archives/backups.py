"""What a backup consists of.

    series 1                                         series 8
    increments   1   2   3   4   5   6   7    gap    8   9   10   11 ─▶ every few seconds
    full backups     └─A─┘       └─B─┘                   └─C─┘
    restorable           ├───────────────┤                   ├────┤

An *increment* has the new records of all logs. Increments that continue each other form a *series*.
If a log was trimmed before its upload, a new series begins. A *full backup* has a copy of each
partition's store, made while the increments from `first` to `last` were written. With the rest of
its series, it restores any time after `last`. All of this is the *history* of one cluster.

Manifests are permanent: fields are only added, with a default (`wire.backups`).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypeAlias

import msgspec

from restate_node.types.archives.snapshots import SnapshotFile
from restate_node.types.ids import PartitionId, Version
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.records import RecordBatch
from restate_node.types.partitions import KeyRange


class BackupError(Exception):
    """The backup cannot be used or continued like this. The message is one line with the cause."""


class CorruptBackup(BackupError):
    """A file of the backup is missing, cut or changed."""


class RestoreRefused(BackupError):
    """This machine cannot perform the restore. The backup itself may be intact."""


class MissingFile(CorruptBackup):
    """The destination does not have the file."""


class TimeRange(msgspec.Struct, frozen=True):
    """A range of times that includes both of its ends."""

    from_ms: int
    to_ms: int

    def __contains__(self, at_ms: int) -> bool:
        return self.from_ms <= at_ms <= self.to_ms


class OwnershipClaim(msgspec.Struct, frozen=True):
    """The cluster that may write to a destination."""

    cluster_name: str
    fingerprint: int
    former: tuple[int, ...] = ()
    """The clusters that wrote to the destination before this one, oldest first. They have one
    origin."""

    @property
    def histories(self) -> tuple[int, ...]:
        return *self.former, self.fingerprint


class LogPosition(msgspec.Struct, frozen=True, array_like=True):
    """The LSN of a log's last record in a series of increments, and its CRC-32 if known."""

    lsn: Lsn
    checksum: int | None = None


Positions: TypeAlias = dict[PartitionId, LogPosition]


class ArchivedRun(msgspec.Struct, frozen=True, array_like=True):
    """Consecutive records of a partition's log."""

    partition: PartitionId
    first: Lsn
    batch: RecordBatch

    @property
    def last(self) -> Lsn:
        return Lsn(self.first + self.batch.count - 1)


class MetadataVersion(msgspec.Struct, frozen=True):
    """A version of the schema or of the rule book, and since when the uploader has known it."""

    version: Version
    since_ms: int
    file: SnapshotFile


class ClockStep(msgspec.Struct, frozen=True, array_like=True):
    """A jump of the wall clock, seen just before the increment `number`.

    Either the clock was set, or no uploader has watched it for a while.
    """

    number: int
    before_ms: int
    """The last time that the increments before it restore."""
    after_ms: int

    @property
    def is_back(self) -> bool:
        return self.after_ms < self.before_ms

    @property
    def times(self) -> TimeRange:
        """The range of times that the clock has jumped over, forwards or backwards."""
        return TimeRange(*sorted((self.before_ms, self.after_ms)))


class Increment(msgspec.Struct, frozen=True, kw_only=True):
    """The manifest of one incremental backup: the log records of one round of uploads."""

    fingerprint: int
    number: int
    series: int
    """The number of the first increment of its series. That one has no records."""
    is_whole: bool
    """Whether the increment reaches the tail that each log had when the round began."""
    complete_ms: int
    """The series has every record that was committed before this time, and after its beginning."""
    written_ms: int
    """The time before which all records of the increment were committed."""
    positions: Positions
    files: tuple[SnapshotFile, ...] = ()
    """The files of records. Each has a list of `ArchivedRun`."""
    schemas: tuple[MetadataVersion, ...] = ()
    """The versions of the schema: the last one of the previous increment, and all newer ones. The
    field for rule books works alike."""
    rule_books: tuple[MetadataVersion, ...] = ()
    steps: tuple[ClockStep, ...] = ()
    """The clock steps of the whole history, oldest first. Since format 4."""
    record_bytes: int = 0
    """The size of all records of the history, before their compression. Since format 4."""
    stream_signing_key: bytes | None = None
    """The key that signs stream addresses, once the cluster has one. Since format 6."""


class StoreCheckpoint(msgspec.Struct, frozen=True):
    """The uploaded files of one partition's store in a full backup."""

    partition: PartitionId
    key_range: KeyRange
    directory: str
    format: int
    files: tuple[SnapshotFile, ...]
    rows: int | None = None
    """How many rows the leader has read from these files. Before format 4, leaders read none."""

    @property
    def size_bytes(self) -> int:
        return sum(file.size_bytes for file in self.files)


class FullBackup(msgspec.Struct, frozen=True, kw_only=True):
    """The manifest of a full backup."""

    fingerprint: int
    name: str
    series: int
    first: int
    """The first increment to replay: each store has applied all earlier ones."""
    last: int
    """A whole increment whose round began after all stores were copied."""
    at_ms: int
    """The earliest time that the backup restores."""
    copies: int
    """The replication of the cluster."""
    stores: tuple[StoreCheckpoint, ...]
    is_extra: bool = False
    """Whether the backup only shortens the replay, and so expires when newer ones do that. Since
    format 4."""

    @property
    def is_read(self) -> bool:
        """Whether all rows of the backup were checked by reading them when it was taken."""
        return all(store.rows is not None for store in self.stores)

    @property
    def size_bytes(self) -> int:
        return sum(store.size_bytes for store in self.stores)


def history_name(fingerprint: int) -> str:
    """The directory of a cluster's files, which is also the name of its history for operators."""
    return f"{fingerprint:016x}"


@dataclass(slots=True)
class Progress:
    """The progress of a long backup operation, which its caller may read at any time."""

    step: str = "reading the backup"
    done: int = 0
    total: int = 0

    def begin(self, step: str, total: int) -> None:
        self.step, self.done, self.total = step, 0, total

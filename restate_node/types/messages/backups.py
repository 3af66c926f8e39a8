"""Messages about backups: between worker nodes, and from a node to `restatectl`."""

from __future__ import annotations

import msgspec

from restate_node.types.archives.backups import Positions, StoreCheckpoint, TimeRange
from restate_node.types.archives.snapshots import SnapshotFile
from restate_node.types.ids import PartitionId, PlainNodeId, Version
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.comparisons import RowHashes

# ---------------------------------------------------------------- in the metadata store


class VerificationResult(msgspec.Struct, frozen=True):
    """The result of a verification or a drill."""

    at_ms: int
    problem: str | None = None
    """The first problem that was found, if any."""
    is_restorable: bool = True
    """Whether a restore of the newest time meets no problem."""


class BackupCorruption(msgspec.Struct, frozen=True):
    """A corrupted file that a restore to the newest time would need from this full backup."""

    full_backup: str
    reason: str


class VerificationRecord(msgspec.Struct, frozen=True):
    """The last verification of a destination's backup, and known corruption."""

    version: int = 0
    destination: str = ""
    verified: VerificationResult | None = None
    damage: BackupCorruption | None = None


# ---------------------------------------------------------------- between worker nodes


class GetBackupStatus(msgspec.Struct, frozen=True, array_like=True):
    """Asks for the state of the backup. Only worker nodes with a `backup.destination` serve it.
    With `after_upload`, the uploader first uploads the records that are committed now.
    """

    after_upload: bool = False
    has_verified: bool = False
    """Whether the sender has changed the `VerificationRecord`, or has failed to verify."""


class RestoreEstimate(msgspec.Struct, frozen=True):
    """An estimate of how long a restore to the newest point in time takes."""

    total_ms: int
    replay_ms: int
    """The time for replaying records, which a new full backup would save."""
    records: int


class BackupStatus(msgspec.Struct, frozen=True, array_like=True):
    """The state of the continuous backup, as a worker node knows it from the uploader."""

    uploader: PlainNodeId | None = None
    uploaded: dict[PartitionId, Lsn] = {}
    """For each partition, the LSN up to which the backup no longer needs the log."""
    restorable_ms: int | None = None
    """The newest time that can be restored."""
    gap: TimeRange | None = None
    """The newest stretch that cannot be restored. It is still open if it begins at `restorable_ms`.
    """
    problem: str | None = None
    """Why the last upload, full backup or expiry has failed, or why a check could not run."""
    damage: str | None = None
    """Why the newest time cannot be restored, until the next full backup."""
    verified: VerificationResult | None = None
    restore_time: RestoreEstimate | None = None
    is_unread: bool = False
    """Whether the destination was not read yet, so that the other fields say nothing about its
    content."""


class UploadRecords(msgspec.Struct, frozen=True, array_like=True):
    """Asks a leader to upload records for an increment."""

    number: int
    after: Positions
    ends: dict[PartitionId, Lsn]
    logs_version: Version
    """The least version of the chains with which the leader reads."""
    receipt: bytes
    """Random bytes that the leader writes after its files, to show where they have gone."""


class RecordsUploaded(msgspec.Struct, frozen=True, array_like=True):
    """The answer to UploadRecords.

    The files have all records up to `positions`, which may lie before or after the requested ends.
    """

    positions: Positions
    files: tuple[SnapshotFile, ...]
    record_bytes: int


class CopyStore(msgspec.Struct, frozen=True, array_like=True):
    """Asks a leader to upload its store for a full backup. A retry joins the running upload."""

    partition: PartitionId
    full_backup: str
    at_least: Lsn


class StoreCopied(msgspec.Struct, frozen=True, array_like=True):
    """The answer to CopyStore. `copy` is None while the upload still runs: ask again."""

    copy: StoreCheckpoint | None


class HashStore(msgspec.Struct, frozen=True, array_like=True):
    """Asks a leader for the hashes of its rows, for a drill (a trial restore).

    A retry joins the first request.
    """

    partition: PartitionId
    drill: int


class StoreHashed(msgspec.Struct, frozen=True, array_like=True):
    """The answer to HashStore: the hashes of a partition's rows at an LSN.

    `hashes` is None while the leader is still reading: ask again.
    """

    lsn: Lsn
    hashes: RowHashes | None


# ---------------------------------------------------------------- for operators


class FullBackupInfo(msgspec.Struct, frozen=True):
    """The summary of one full backup, for a listing."""

    name: str
    at_ms: int
    partitions: int
    size_bytes: int
    history: str = ""
    is_extra: bool = False
    is_read: bool = False


class BackupListing(msgspec.Struct, frozen=True):
    """The restorable time ranges, gaps and full backups at a destination, each oldest first."""

    destination: str
    cluster_name: str
    ranges: list[TimeRange]
    gaps: list[TimeRange]
    full_backups: list[FullBackupInfo]
    problems: list[str]
    newest_ms: int | None = None
    """The time that a restore uses if none is given. Ranges omit it while it is in doubt."""
    restore_time: RestoreEstimate | None = None
    verified: VerificationResult | None = None
    """The result of the last verification. Only the cluster knows it."""
    is_from_cluster: bool = False


class VerificationReport(msgspec.Struct):
    """The result of verifying a backup, or of a drill: what was read, and the problems found."""

    files: int = 0
    size_bytes: int = 0
    replayed_records: int = 0
    replayed_to_ms: int | None = None
    problems: list[str] = []
    rows: int = 0
    full_backup: str | None = None
    """The name of the newest full backup."""
    damage: str | None = None
    """The problem that a restore of the newest time meets."""


class DrillResult(msgspec.Struct, frozen=True):
    """The result of a trial restore."""

    found: VerificationReport
    history: str
    took_ms: int
    """The duration of the restore alone."""
    partitions: int
    compared: int
    """How many partitions were compared with the running cluster."""
    warnings: list[str]


class ExpiryResult(msgspec.Struct, frozen=True):
    """The full backups and files that the expiry of old backups has deleted, or would delete."""

    full_backups: list[FullBackupInfo]
    files: int
    size_bytes: int


class ReclaimResult(msgspec.Struct, frozen=True):
    """The answer to a reclaim, after which the cluster writes to its destination."""

    destination: str
    former_history: str | None
    """The history of the cluster that had the destination. None if nothing has changed."""


class RestoreSpec(msgspec.Struct, frozen=True):
    """An operator's parameters for a restore.

    None means the newest time for `to_ms`, the newest history for `history`, and the backup's
    number for `partitions`. For `replication`, it leaves the choice to `replication_for`.
    """

    source: str
    to_ms: int | None = None
    partitions: int | None = None
    replication: str | None = None
    is_dry_run: bool = False
    history: str | None = None


class PendingWork(msgspec.Struct):
    """The work that a restored cluster continues once its hold is released."""

    running: dict[str, int] = {}
    """Invocations by their service."""
    overdue_timers: int = 0
    messages: int = 0
    """Calls and results on their way between partitions."""
    deployments: int = 0


class RestoreSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a restore."""

    order: RestoreSpec
    cluster_name: str
    """The name of the cluster that wrote the backup."""
    restored_ms: int
    full_backup: str
    records: int
    former_partitions: int
    partitions: int
    replication: str
    outlook: PendingWork
    warnings: list[str]
    held_since_ms: int
    history: str = ""


class RestoreRecord(msgspec.Struct, frozen=True):
    """A restore's summary, kept in the restored cluster's metadata to answer a repeated command."""

    version: int
    summary: RestoreSummary

"""Messages about backups: between workers, and from a node to `restatectl`. Since format 3."""

from __future__ import annotations

import msgspec

from restate_node.types.backups import StoreCopy
from restate_node.types.ids import PartitionId, PlainNodeId
from restate_node.types.log.offsets import Lsn


class TimeRange(msgspec.Struct, frozen=True):
    """Both ends belong to it."""

    from_ms: int
    to_ms: int


# ---------------------------------------------------------------- between workers


class GetBackupStatus(msgspec.Struct, frozen=True, array_like=True):
    """Only workers with a `backup.destination` serve it. With `after_upload`, the uploader first
    uploads the records that are committed now.
    """

    after_upload: bool = False


class BackupStatus(msgspec.Struct, frozen=True, array_like=True):
    """What a worker knows from the uploader."""

    uploader: PlainNodeId | None = None
    uploaded: dict[PartitionId, Lsn] = {}
    """The backup does not need these records from the logs any more."""
    restorable_ms: int | None = None
    """The newest time that can be restored."""
    gap: TimeRange | None = None
    """The newest stretch that cannot be restored. It is still open if it begins at `restorable_ms`.
    """
    problem: str | None = None
    """Why the last upload, full backup or expiry has failed."""


class CopyStore(msgspec.Struct, frozen=True, array_like=True):
    """Asks a leader to upload its store for a full backup. A repetition joins the first request."""

    partition: PartitionId
    full_backup: str
    at_least: Lsn


class StoreCopied(msgspec.Struct, frozen=True, array_like=True):
    """Without a copy, the upload still runs: ask again."""

    copy: StoreCopy | None


# ---------------------------------------------------------------- for operators


class ListedFull(msgspec.Struct, frozen=True):
    """A full backup."""

    name: str
    at_ms: int
    partitions: int
    size_bytes: int


class Listing(msgspec.Struct, frozen=True):
    """What the manifests at a destination say. All lists begin with the oldest."""

    destination: str
    cluster_name: str
    ranges: list[TimeRange]
    gaps: list[TimeRange]
    full_backups: list[ListedFull]
    problems: list[str]


class Verification(msgspec.Struct):
    """What a verification has read, and what is wrong with it."""

    files: int = 0
    size_bytes: int = 0
    replayed_records: int = 0
    replayed_to_ms: int | None = None
    problems: list[str] = []


class Expiry(msgspec.Struct, frozen=True):
    """What an expiry has deleted, or would delete."""

    full_backups: list[ListedFull]
    files: int
    size_bytes: int


class RestoreOrder(msgspec.Struct, frozen=True):
    """What an operator wants restored. None: the newest time, or as in the backup."""

    source: str
    to_ms: int | None = None
    partitions: int | None = None
    replication: str | None = None
    is_dry_run: bool = False


class Outlook(msgspec.Struct):
    """The work that a restored cluster continues after its release."""

    running: dict[str, int] = {}
    """Invocations by their service."""
    overdue_timers: int = 0
    messages: int = 0
    """Calls and results on their way between partitions."""
    deployments: int = 0


class RestoreSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a restore."""

    order: RestoreOrder
    cluster_name: str
    """Of the cluster that wrote the backup."""
    restored_ms: int
    full_backup: str
    records: int
    former_partitions: int
    partitions: int
    replication: str
    outlook: Outlook
    warnings: list[str]
    held_since_ms: int


class RestoreRecord(msgspec.Struct, frozen=True):
    """The summary in the metadata store of the restored cluster, for a repeated command."""

    version: int
    summary: RestoreSummary

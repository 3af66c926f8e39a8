"""What the methods of `repository.SnapshotRepository` return."""

from __future__ import annotations

from dataclasses import dataclass

import msgspec

from restate_node.types.archives.snapshots import LatestSnapshot, RetainedSnapshot, SnapshotMetadata
from restate_node.types.log.offsets import Lsn


class PublishedSnapshot(msgspec.Struct, frozen=True):
    """The result of publishing."""

    snapshot: RetainedSnapshot
    """The new snapshot, or the stored one that made it superfluous."""
    is_new: bool
    status: LatestSnapshot
    uploaded_bytes: int


class BadSnapshot(msgspec.Struct, frozen=True):
    """A snapshot that was passed over."""

    snapshot: RetainedSnapshot
    reason: str


class DownloadedSnapshot(msgspec.Struct, frozen=True):
    """A complete, verified snapshot in the target.

    `passed_over` lists the newer snapshots that were corrupted.
    """

    metadata: SnapshotMetadata
    passed_over: tuple[BadSnapshot, ...]

    @property
    def min_applied_lsn(self) -> Lsn:
        return self.metadata.snapshot.min_applied_lsn


@dataclass(frozen=True, slots=True)
class ListedSnapshot:
    """One retained snapshot. If its manifest cannot be read, `problem` says why."""

    snapshot: RetainedSnapshot
    metadata: SnapshotMetadata | None
    problem: str | None = None

"""Bounds the cut for a time, from the manifests of the increments alone.

    increments   … ─── j-1 ─────────── j ───────────── T ─────── k
                       floor    ▲      anchor                    ceiling
                                └ the tails at the instant when round j began

The committed tails of one instant are a consistent cut. The *anchor* is a whole increment, so its
positions lie at or above such tails, and those of the increment before it lie at or below them. A
restore begins with positions at or above the anchor's, and lowers them (`cut`). They never fall
below that instant, so only the records above the floor must be examined. No clock is part of this
argument: clocks only choose the anchor.

The anchor is not earlier than the last increment of the full backup, so all its stores lie below
that instant, too.
"""

from __future__ import annotations

from collections.abc import Iterable

from restate_node.types.backups import FullBackup, Increment, MetadataVersion, Positions
from restate_node.types.ids import PartitionId, Version
from restate_node.types.log.offsets import INVALID_LSN, Lsn


class Window:
    """Takes the increments of a series in order, from the first one of the full backup on."""

    def __init__(self, full: FullBackup, at_ms: int | None) -> None:
        """Without a time, everything is restored."""
        self.at_ms = at_ms
        self.last: Increment | None = None
        self.schemas: dict[Version, MetadataVersion] = {}
        self.rule_books: dict[Version, MetadataVersion] = {}
        self._full = full
        self._floor: Positions = {}
        self._anchor: Increment | None = None

    def add(self, increment: Increment) -> None:
        """Take the next increment that can be read."""
        is_before = self.at_ms is None or increment.written_ms <= self.at_ms
        if increment.is_whole and (is_before or not self.is_anchored):
            self._floor = {} if self.last is None else self.last.positions
            self._anchor = increment
        self.last = increment
        # The first file of a version counts, so each full backup has one of its own.
        self.schemas = {one.version: one for one in increment.schemas} | self.schemas
        self.rule_books = {one.version: one for one in increment.rule_books} | self.rule_books

    @property
    def is_anchored(self) -> bool:
        """Whether the bounds hold."""
        return self._anchor is not None and self._anchor.number >= self._full.last

    @property
    def has_reached_time(self) -> bool:
        """Whether no further increment is needed."""
        if self.at_ms is None or self.last is None:
            return False
        return self.is_anchored and self.last.complete_ms >= self.at_ms

    def floor(self, partition: PartitionId) -> Lsn:
        """The cut is not lower."""
        return self._floor[partition].lsn if self._floor else INVALID_LSN

    def ceiling(self, partition: PartitionId) -> Lsn:
        """The cut is not higher."""
        assert self.last is not None, "the window is anchored"
        return self.last.positions[partition].lsn

    def is_too_late(self, partition: PartitionId, lsn: Lsn, written_ms: int) -> bool:
        """Whether a log ends before this record. Records up to the anchor were committed in time,
        whatever the clocks of their writers said.
        """
        assert self._anchor is not None, "the window is anchored"
        is_later = self.at_ms is not None and written_ms > self.at_ms
        return is_later and lsn > self._anchor.positions[partition].lsn


def versions_from(
    versions: Iterable[MetadataVersion], at_ms: int | None
) -> tuple[MetadataVersion | None, list[MetadataVersion]]:
    """The version that was current at a time, and the later ones in order."""
    ordered = sorted(versions, key=lambda one: one.version)
    known = [one for one in ordered if at_ms is None or one.since_ms <= at_ms]
    current = known[-1] if known else None
    return current, [one for one in ordered if current is None or one.version > current.version]

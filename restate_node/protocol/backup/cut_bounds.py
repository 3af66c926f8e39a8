"""Finds the lowest and highest LSNs at which a restore to a given time can cut each log.

It needs only the manifests of the increments.

    increments   … ─── j-1 ─────────── j ───────────── T ─────── k
                       floor    ▲      anchor                    ceiling
                                └ the tails at the instant when round j began

The committed tails of one instant are a consistent cut. The *anchor* is a whole increment, so its
positions lie at or above such tails, and those of the increment before it lie at or below them. A
restore begins with positions at or above the anchor's, and lowers them (`consistent_cut`). They
never fall below that instant, so only the records above the floor must be examined. No clock is
part of this
argument: clocks only choose the anchor.

The anchor is not earlier than the last increment of the full backup, so all its stores lie below
that instant, too. Nor is it earlier than the era of the time (`clock_steps`).
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from restate_node.protocol.backup.clock_steps import LEAP_MS_MIN, is_in_future
from restate_node.protocol.backup.recovery_windows import (
    BaseBackup,
    Catalog,
    advice_to_stop_at,
    doubt_text,
)
from restate_node.types.archives.backups import (
    BackupError,
    Increment,
    MetadataVersion,
    Positions,
    TimeRange,
)
from restate_node.types.ids import PartitionId, Version
from restate_node.types.log.offsets import INVALID_LSN, Lsn


class CutBounds:
    """Computes the lowest and highest LSN at which a restore can cut each log.

    The caller adds the increments of a series in order, starting with the full backup's first one.
    """

    def __init__(self, catalog: Catalog, base: BaseBackup, at_ms: int | None, now_ms: int) -> None:
        """Prepare the bounds for a restore to the time `at_ms`. None restores everything."""
        self.base = base
        self.at_ms = at_ms
        self.start: Increment | None = None
        self.last: Increment | None = None
        self.schemas: dict[Version, MetadataVersion] = {}
        self.rule_books: dict[Version, MetadataVersion] = {}
        spans = [span for span in catalog.spans(base) if at_ms is None or at_ms in span.times]
        self._first_anchor = base.full.last if at_ms is None else spans[-1].first
        self._steps = catalog.steps_of(base)
        self._now_ms = now_ms
        self._floor: Positions = {}
        self._anchor: Increment | None = None

    def add(self, increment: Increment) -> None:
        """Add the next readable increment of the series, and update the bounds."""
        is_before = self.at_ms is None or increment.written_ms <= self.at_ms
        if increment.is_whole and (is_before or not self.is_anchored):
            self._floor = {} if self.last is None else self.last.positions
            self._anchor = increment
        self.start, self.last = self.start or increment, increment
        # The first file of a version counts, so each full backup has one of its own.
        self.schemas = {one.version: one for one in increment.schemas} | self.schemas
        self.rule_books = {one.version: one for one in increment.rule_books} | self.rule_books
        if self._anchor is increment:
            # These versions came in time, whatever the clock said then.
            for versions in (self.schemas, self.rule_books):
                for one in versions.values():
                    if one.since_ms > increment.written_ms:
                        versions[one.version] = replace(one, since_ms=increment.written_ms)

    @property
    def is_anchored(self) -> bool:
        """Whether enough increments were added for `floor` and `ceiling` to be valid."""
        return self._anchor is not None and self._anchor.number >= self._first_anchor

    @property
    def has_reached_time(self) -> bool:
        """Whether the added increments cover the time to restore, so that no more are needed."""
        if self.at_ms is None or self.last is None:
            return False
        return self.is_anchored and self.last.complete_ms >= self.at_ms

    def check_time(self) -> None:
        """Check the time to restore. Raises BackupError if the time lies in a leap of a clock that
        was wrong. The catalog cannot tell that before the clock was set back, nor for increments of
        format 3.
        """
        if self.at_ms is None or self._anchor is None or self.last is None:
            return
        later = (step for step in self._steps if step.number > self.last.number)
        right_ms = min([self._now_ms, *(step.after_ms for step in later if step.is_back)])
        has_leapt = self.last.written_ms - self._anchor.written_ms > LEAP_MS_MIN
        if has_leapt and is_in_future(self.last.written_ms, right_ms):
            self._refuse_after_anchor()

    def floor(self, partition: PartitionId) -> Lsn:
        """The lowest LSN that the partition's cut can have."""
        return self._floor[partition].lsn if self._floor else INVALID_LSN

    def ceiling(self, partition: PartitionId) -> Lsn:
        """The highest LSN that the partition's cut can have."""
        assert self.last is not None, "the window is anchored"
        return self.last.positions[partition].lsn

    def is_too_late(self, partition: PartitionId, lsn: Lsn, written_ms: int) -> bool:
        """Whether a record was written after the time to restore, so the log is cut before it.

        Records up to the anchor increment were committed in time, whatever their timestamps say.
        Raises BackupError if a later record has an impossible timestamp.
        """
        assert self._anchor is not None and self.last is not None, "the window is anchored"
        if self.at_ms is None or lsn <= self._anchor.positions[partition].lsn:
            return False
        if is_in_future(written_ms, self.last.written_ms):
            self._refuse_after_anchor()
        return written_ms > self.at_ms

    def _refuse_after_anchor(self) -> None:
        """Raise BackupError if the time to restore lies after the time of the anchor increment.

        A restore to the anchor's own time depends on no other clock, so it is allowed.
        """
        assert self._anchor is not None and self.last is not None and self.at_ms is not None
        if self.at_ms > (sure_ms := self._anchor.written_ms):
            doubt = TimeRange(sure_ms, self.last.written_ms)
            raise BackupError(f"{doubt_text(doubt)}; {advice_to_stop_at(sure_ms)}")


def versions_from(
    versions: Iterable[MetadataVersion], at_ms: int | None
) -> tuple[MetadataVersion | None, list[MetadataVersion]]:
    """Return the version that was current at `at_ms`, and all later versions in order."""
    ordered = sorted(versions, key=lambda one: one.version)
    known = [one for one in ordered if at_ms is None or one.since_ms <= at_ms]
    current = known[-1] if known else None
    return current, [one for one in ordered if current is None or one.version > current.version]

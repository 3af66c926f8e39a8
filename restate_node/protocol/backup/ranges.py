"""Which times a backup restores, from which full backup, and which full backups may be deleted.

    full backups   A        B         gap     C        D
    restorable     ├───────────────┤          ├──────────────┤
    horizon                     ▲                                  A may go; B restores the horizon

Invariant: an expiry keeps every restorable time from the horizon on, and the newest full backup. It
keeps all of a former history until the restore has passed the horizon, too: the restored time may
turn out to be the wrong one.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import groupby, pairwise

import msgspec

from restate_node.types.backups import BackupError, Claim, FullBackup, Increment
from restate_node.types.messages.backups import ListedFull, TimeRange
from restate_node.types.moments import moment_text


class Base(msgspec.Struct, frozen=True):
    """A full backup, and the last increment of its series."""

    full: FullBackup
    end: Increment

    @property
    def series(self) -> tuple[int, int]:
        return self.full.fingerprint, self.full.series

    @property
    def times(self) -> TimeRange:
        return TimeRange(self.full.at_ms, max(self.full.at_ms, self.end.complete_ms))

    @property
    def listed(self) -> ListedFull:
        full = self.full
        return ListedFull(full.name, full.at_ms, len(full.stores), full.size_bytes)


@dataclass(frozen=True, slots=True)
class Catalog:
    """The manifests that say what a destination can restore."""

    claim: Claim
    bases: tuple[Base, ...] = ()
    """Of all histories, oldest first."""
    head: Increment | None = None
    """The owner's newest increment that can be read."""
    next_number: int = 1
    """Of the owner's next increment."""
    damaged_fulls: tuple[str, ...] = ()
    """Why a full backup is not among the bases."""
    damaged_end: str | None = None
    """Why the newest base does not reach the last increment of its history."""
    damaged_claim: str | None = None
    """What is wrong with the claim or with its copy. The other one is enough."""

    @property
    def damages(self) -> list[str]:
        return list(filter(None, (self.damaged_claim, *self.damaged_fulls, self.damaged_end)))

    @property
    def current(self) -> Base | None:
        """The newest base, if its series is the one that the owner continues."""
        if self.bases and self.bases[-1].end == self.head:
            return self.bases[-1]
        return None

    def with_increment(self, head: Increment) -> Catalog:
        """After the owner has written it."""
        series = head.fingerprint, head.series
        bases = tuple(Base(b.full, head) if b.series == series else b for b in self.bases)
        return replace(self, bases=bases, head=head, next_number=head.number + 1)

    def ranges(self) -> list[TimeRange]:
        """The times that can be restored: one range for each series that has a full backup."""
        return [next(bases).times for _, bases in groupby(self.bases, lambda base: base.series)]

    def gaps(self) -> list[TimeRange]:
        """The times between the ranges, and after them while a new series has no full backup."""
        ranges = self.ranges()
        gaps = [TimeRange(before.to_ms, after.from_ms) for before, after in pairwise(ranges)]
        if ranges and self.head is not None and self.current is None:
            gaps.append(TimeRange(ranges[-1].to_ms, self.head.written_ms))
        return [gap for gap in gaps if gap.from_ms < gap.to_ms]

    def bases_for(self, at_ms: int | None) -> list[Base]:
        """The bases that restore a time, best first. None is the newest. Raises BackupError."""
        if not self.bases:
            reason = self.damaged_fulls[0] if self.damaged_fulls else "none was completed yet"
            raise BackupError(f"there is no full backup to restore: {reason}")
        if at_ms is None and self.damaged_end is not None:
            advice = advice_to_stop_at(self.bases[-1].times.to_ms)
            raise BackupError(f"{self.damaged_end}; {advice}")
        fitting = [
            base
            for base in reversed(self.bases)
            if at_ms is None or base.times.from_ms <= at_ms <= base.times.to_ms
        ]
        if not fitting:
            assert at_ms is not None, "any base has a newest time"
            ranges = ", ".join(map(range_text, self.ranges()))
            raise BackupError(f"{moment_text(at_ms)} cannot be restored: the backup has {ranges}")
        return [base for base in fitting if base.series == fitting[0].series]


def expired(bases: Sequence[Base], horizon_ms: int) -> list[Base]:
    """The bases that no time from the horizon on needs."""

    replaced_ms = {
        base.full.fingerprint: following.full.at_ms
        for base, following in pairwise(bases)
        if base.full.fingerprint != following.full.fingerprint
    }

    def is_needed(base: Base, following: Base) -> bool:
        if replaced_ms.get(base.full.fingerprint, horizon_ms) > horizon_ms:
            return True
        if following.series == base.series:
            return following.full.at_ms > horizon_ms and base.times.to_ms >= horizon_ms
        return base.times.to_ms >= horizon_ms

    return [base for base, following in pairwise(bases) if not is_needed(base, following)]


def advice_to_stop_at(last_good_ms: int) -> str:
    """How to restore a backup that is damaged after this time."""
    return f"--to-time {moment_text(last_good_ms)} restores what is before that"


def range_text(times: TimeRange) -> str:
    """A range for people."""
    return f"{moment_text(times.from_ms)} to {moment_text(times.to_ms)}"

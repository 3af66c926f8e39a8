"""Which times a backup restores, from which full backup, and which full backups may be deleted.

    full backups   A        B         gap     C        D
    restorable     ├───────────────┤          ├──────────────┤
    horizon                     ▲                                  A may go; B restores the horizon

Invariant: an expiry keeps every restorable time from the horizon on, and the newest full backup. It
keeps all of a former history until the restore has passed the horizon, too: the restored time may
turn out to be the wrong one. No time that `clock_steps` puts in doubt is restorable.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import groupby, pairwise
from typing import Final, NamedTuple

import msgspec

from restate_node.protocol.backup.clock_steps import (
    RestorableSpan,
    is_in_future,
    running_ms,
    shown_twice,
    spans_of,
    united,
)
from restate_node.types.archives.backups import (
    BackupError,
    ClockStep,
    FullBackup,
    Increment,
    OwnershipClaim,
    TimeRange,
    history_name,
)
from restate_node.types.messages.backups import FullBackupInfo
from restate_node.types.texts.time_parsing import moment_text

EXTRAS_KEPT: Final = 2
"""An extra full backup stays while it is among this many newest: a restore may be reading it."""


class BaseBackup(msgspec.Struct, frozen=True):
    """A full backup, and the last increment of its series."""

    full: FullBackup
    end: Increment
    start: Increment | None = None
    """The first increment of the full backup. It is read only for the newest full backup."""

    @property
    def series(self) -> tuple[int, int]:
        return self.full.fingerprint, self.full.series

    @property
    def newest_ms(self) -> int:
        """The newest point in time that this full backup and its increments can restore."""
        has_stepped = any(step.number > self.full.last for step in self.end.steps)
        return self.end.complete_ms if has_stepped else max(self.full.at_ms, self.end.complete_ms)

    @property
    def record_bytes(self) -> int:
        """The size of the records since the full backup, or 0 if it is not known."""
        return max(0, self.end.record_bytes - (self.start or self.end).record_bytes)

    @property
    def listed(self) -> FullBackupInfo:
        return listed_full(self.full)


class UnusableBackup(NamedTuple):
    """A full backup that no restore can start from, and the reason."""

    fingerprint: int
    name: str
    reason: str


@dataclass(frozen=True)
class Catalog:
    """The manifests that say what a destination can restore."""

    claim: OwnershipClaim
    bases: tuple[BaseBackup, ...] = ()
    """The usable full backups of all histories, oldest first."""
    heads: Mapping[int, Increment] = field(default_factory=dict[int, Increment])
    """The newest increment of each history that can be read."""
    next_number: int = 1
    """The number of the owner's next increment."""
    unusable: tuple[UnusableBackup, ...] = ()
    damaged_end: str | None = None
    """Why the newest base does not reach the last increment of its history."""
    damaged_claim: str | None = None
    """What is wrong with the claim file or with its copy. One intact file of the two is enough."""

    @property
    def full_names(self) -> set[str]:
        """The names of all full backups, usable or not."""
        return {base.full.name for base in self.bases} | {full.name for full in self.unusable}

    @property
    def damaged_fulls(self) -> list[str]:
        return [full.reason for full in self.unusable]

    @property
    def damages(self) -> list[str]:
        return list(filter(None, (self.damaged_claim, *self.damaged_fulls, self.damaged_end)))

    @property
    def head(self) -> Increment | None:
        """The newest increment of the cluster that owns the backup destination."""
        return self.heads.get(self.claim.fingerprint)

    @property
    def current(self) -> BaseBackup | None:
        """The newest full backup, if the destination's owner still adds increments to it."""
        if self.bases and self.bases[-1].end == self.head:
            return self.bases[-1]
        return None

    @property
    def newest_ms(self) -> int | None:
        """The newest time that can be restored, which is a restore's default."""
        return self.bases[-1].newest_ms if self.bases else None

    def with_increment(self, head: Increment) -> Catalog:
        """The catalog after the owner has written this increment."""
        series = head.fingerprint, head.series
        bases = tuple(
            BaseBackup(b.full, head, b.start) if b.series == series else b for b in self.bases
        )
        heads = {**self.heads, head.fingerprint: head}
        return replace(self, bases=bases, heads=heads, next_number=head.number + 1)

    # ------------------------------------------------------------ times

    def steps_of(self, base: BaseBackup) -> Sequence[ClockStep]:
        """The clock steps that were recorded in the cluster history of this full backup."""
        return self.heads.get(base.full.fingerprint, base.end).steps

    def spans(self, base: BaseBackup) -> list[RestorableSpan]:
        """The time spans that this full backup can restore.

        They may include ambiguous times, which the clock showed twice because it was set back.
        """
        return list(spans_of(base.full, base.end, self.steps_of(base)))

    def ranges(self, now_ms: int = 0) -> list[TimeRange]:
        """The time ranges that can be restored, history by history.

        A range is omitted if it begins after both now and the newest restorable time: a clock that
        was ahead has written it.
        """
        last_ms = max([now_ms, *(base.newest_ms for base in self.bases[-1:])])
        ranges = [times for own in self._ranges.values() for times in own]
        return [times for times in ranges if not is_in_future(times.from_ms, last_ms)]

    def gaps(self, now_ms: int = 0) -> list[TimeRange]:
        """The time ranges that cannot be restored.

        They lie between the restorable ranges. While a new series has no full backup, the time
        after the last range is a gap, too.
        """
        ranges = united(self.ranges(now_ms))
        gaps = [TimeRange(before.to_ms, after.from_ms) for before, after in pairwise(ranges)]
        if self.newest_ms is not None and self.head is not None and self.current is None:
            gaps.append(TimeRange(self.newest_ms, max(self.newest_ms, self.head.written_ms)))
        return gaps

    def bases_for(self, at_ms: int | None) -> list[BaseBackup]:
        """The full backups that can restore a point in time, best first.

        `at_ms=None` means the newest time. Raises BackupError.
        """
        if not self.bases:
            reason = self.damaged_fulls[0] if self.damaged_fulls else "none was completed yet"
            raise BackupError(f"there is no full backup to restore: {reason}")
        if at_ms is None and self.damaged_end is not None:
            raise BackupError(f"{self.damaged_end}; {advice_to_stop_at(self.bases[-1].newest_ms)}")
        fitting = [b for b in reversed(self.bases) if at_ms is None or self._restores(b, at_ms)]
        if not fitting:
            assert at_ms is not None, "any base has a newest time"
            raise BackupError(self._refusal(at_ms))
        return [base for base in fitting if base.series == fitting[0].series]

    def later_histories(self, base: BaseBackup, at_ms: int) -> dict[str, int]:
        """The other cluster histories that continue after `at_ms`, each with its newest time."""
        return {
            history_name(fingerprint): head.complete_ms
            for fingerprint, head in self.heads.items()
            if fingerprint != base.full.fingerprint and head.complete_ms > at_ms
        }

    @cached_property
    def _ranges(self) -> dict[int, list[TimeRange]]:
        found: dict[int, list[TimeRange]] = {}
        for fingerprint, bases in groupby(self.bases, lambda base: base.full.fingerprint):
            oldest = [next(series) for _, series in groupby(bases, lambda base: base.series)]
            spans = [span for base in oldest for span in self.spans(base)]
            found[fingerprint] = united((span.times for span in spans), shown_twice(spans))
        return found

    def _restores(self, base: BaseBackup, at_ms: int) -> bool:
        is_sure = any(at_ms in times for times in self._ranges[base.full.fingerprint])
        return is_sure and any(at_ms in span.times for span in self.spans(base))

    def _refusal(self, at_ms: int) -> str:
        ranges, refused = self.ranges(at_ms), f"{moment_text(at_ms)} cannot be restored"
        steps = [step for head in self.heads.values() for step in head.steps]
        if at_ms <= self.bases[-1].newest_ms and any(at_ms in step.times for step in steps):
            gaps = (gap for gap in self.gaps(at_ms) if at_ms in gap)
            doubt = next(gaps, next(step.times for step in steps if at_ms in step.times))
            refused += f", because {doubt_text(doubt)}"
        return f"{refused}: the backup has {', '.join(map(range_text, ranges)) or 'no sure time'}"

    # ------------------------------------------------------------ expiry

    def expired(self, now_ms: int, kept_ms: int) -> list[BaseBackup]:
        """The full backups that may be deleted: no restore to the last `kept_ms` needs them."""
        needless = [
            base
            for before, base in pairwise(self.bases[:-EXTRAS_KEPT])
            if base.full.is_extra and before.series == base.series
        ]
        ages = self._ages([base for base in self.bases if base not in needless], now_ms)
        horizon_ms = now_ms - kept_ms
        replaced_ms = {
            base.full.fingerprint: following.from_ms
            for (base, _), (next_base, following) in pairwise(ages)
            if base.full.fingerprint != next_base.full.fingerprint
        }
        for (base, times), (next_base, following) in pairwise(ages):
            is_replaced = next_base.series == base.series and following.from_ms <= horizon_ms
            is_history_old = replaced_ms.get(base.full.fingerprint, horizon_ms) <= horizon_ms
            if is_history_old and (is_replaced or times.to_ms < horizon_ms):
                needless.append(base)
        return [base for base in self.bases if base in needless]

    def _ages(self, bases: Sequence[BaseBackup], now_ms: int) -> list[tuple[BaseBackup, TimeRange]]:
        """Pair each full backup with the time range that decides when it expires.

        A time in the future is replaced by the time at which the next full backup begins.
        """
        found: list[tuple[BaseBackup, TimeRange]] = []
        next_ms = now_ms
        for base in reversed(bases):
            steps = self.steps_of(base)
            from_ms = running_ms(base.full.at_ms, base.full.last, steps)
            to_ms = running_ms(base.newest_ms, base.end.number, steps)
            to_ms = next_ms if is_in_future(base.newest_ms, now_ms) else to_ms
            next_ms = next_ms if is_in_future(base.full.at_ms, now_ms) else from_ms
            found.insert(0, (base, TimeRange(next_ms, to_ms)))
        return found


def listed_full(full: FullBackup) -> FullBackupInfo:
    """Summarize a full backup for the list that operators see."""
    return FullBackupInfo(
        name=full.name,
        at_ms=full.at_ms,
        partitions=len(full.stores),
        size_bytes=full.size_bytes,
        history=history_name(full.fingerprint),
        is_extra=full.is_extra,
        is_read=full.is_read,
    )


def doubt_text(times: TimeRange) -> str:
    """The error text for a time range that cannot be restored, because a clock was wrong."""
    return f"a clock was wrong, and the times from {range_text(times)} are in doubt"


def advice_to_stop_at(last_good_ms: int) -> str:
    """How to restore a backup that is corrupted after this time."""
    return f"--to-time {moment_text(last_good_ms)} restores what is before that"


def range_text(times: TimeRange) -> str:
    """Format a time range as `START to END`."""
    return f"{moment_text(times.from_ms)} to {moment_text(times.to_ms)}"

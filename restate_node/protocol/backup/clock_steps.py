"""Keeps the times of a backup apart when the clock of the cluster is set.

    clock   ├── era 1 ──┤ · · · · · · leap · · · · · · ├─ era 2 ─┤
                           ├───────────── era 3 ─────────────────────────▶
    times   ╞══ exact ══╡??╞══════════ exact ══════════╡?????????╞══ exact

Each increment has the time that the clock showed, and the list of all steps of that clock. The
steps divide a history into *eras*, in which times rise. No one can tell later which era had the
right time. So a time is *in doubt* if two eras have shown it, or if the clock has leapt over it and
was also set back across that leap. Any other leap is a time in which the cluster did not run, or
did not upload.

Driven by `roles.worker.backup.increments`; `recovery_windows` applies the result.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import combinations
from typing import Final, NamedTuple

from restate_node.types.archives.backups import ClockStep, FullBackup, Increment, TimeRange

TOLERANCE_MS: Final = 2000
"""The difference below which clocks count as agreeing. Within it, the times of increments stop for
a moment."""
LEAP_MS_MIN: Final = 15_000
"""The shortest pause beyond the upload interval that counts as a leap. A shorter pause is a change
of the uploader."""
STEPS_MAX: Final = 32

assert TOLERANCE_MS < LEAP_MS_MIN, "clocks that agree make no leap"


class IncrementTimes(NamedTuple):
    """The times of a new increment."""

    complete_ms: int
    written_ms: int
    step: ClockStep | None = None


def stamp(
    former: Increment | None,
    number: int,
    began_ms: int | None,
    now_ms: int,
    *,
    elapsed_ms: int | None,
    interval_ms: int,
) -> IncrementTimes:
    """Compute the times of the increment after `former`, and detect a step of the clock.

    `began_ms` is None unless the new increment is whole (`Increment.is_whole`). `elapsed_ms` is the
    monotonic time since `former`, and is None unless this node has uploaded `former`.
    """
    if former is None:
        return IncrementTimes(began_ms or 0, now_ms)
    moved_ms = now_ms - former.written_ms - (elapsed_ms or 0)
    ahead_ms_max = interval_ms + LEAP_MS_MIN if elapsed_ms is None else TOLERANCE_MS
    if -TOLERANCE_MS <= moved_ms <= ahead_ms_max:
        return IncrementTimes(
            max(former.complete_ms, began_ms or 0), max(former.written_ms, now_ms)
        )
    complete_ms = former.complete_ms + min(0, moved_ms) if began_ms is None else began_ms
    return IncrementTimes(complete_ms, now_ms, ClockStep(number, former.complete_ms, now_ms))


def steps_to_keep(steps: Sequence[ClockStep], oldest: FullBackup | None) -> tuple[ClockStep, ...]:
    """The clock steps to keep: those that matter from the oldest full backup on.

    If there are more than `STEPS_MAX`, the oldest forward leap is dropped. That can only make more
    times count as ambiguous. If there are still too many steps, the series must end.
    """
    kept = [
        step
        for step in steps
        if oldest is None or step.number > oldest.last or step.before_ms >= oldest.at_ms
    ]
    if len(kept) > STEPS_MAX and (leaps := [step for step in kept if not step.is_back]):
        kept.remove(leaps[0])
    return tuple(kept)


class RestorableSpan(NamedTuple):
    """A time range that one full backup can restore.

    The range is either one era (the time between two steps of the clock), or the forward leap of
    the clock after an era.
    """

    times: TimeRange
    first: int
    """The first increment that has such a time."""
    era: int | None
    """The number of the increment that began the era, or 0. None for a leap."""


def spans_of(
    full: FullBackup, end: Increment, steps: Sequence[ClockStep]
) -> Iterator[RestorableSpan]:
    """The time spans that can be restored from a full backup and its series.

    A forward leap of the clock is left out if the clock was also set back across it.
    """
    era = max((step.number for step in steps if step.number <= full.last), default=0)
    first, from_ms = full.last, full.at_ms
    for step in (step for step in steps if full.last < step.number <= end.number):
        yield RestorableSpan(TimeRange(from_ms, max(from_ms, step.before_ms)), first, era)
        if not step.is_back and not _is_crossed(step, steps):
            yield RestorableSpan(step.times, first, None)
        era, first, from_ms = step.number, step.number, step.after_ms
    yield RestorableSpan(TimeRange(from_ms, max(from_ms, end.complete_ms)), first, era)


def shown_twice(spans: Iterable[RestorableSpan]) -> list[TimeRange]:
    """The time ranges that are ambiguous, because the clock was set back and showed them twice."""
    eras = [span for span in spans if span.era is not None]
    shared = (_overlap(a.times, b.times) for a, b in combinations(eras, 2) if a.era != b.era)
    return [times for times in shared if times.from_ms < times.to_ms]


def united(ranges: Iterable[TimeRange], without: Sequence[TimeRange] = ()) -> list[TimeRange]:
    """Merge overlapping time ranges, cut out those of `without`, and return the rest in order."""
    found: list[TimeRange] = []
    for times in sorted(ranges, key=lambda times: times.from_ms):
        if found and times.from_ms <= found[-1].to_ms:
            found[-1] = TimeRange(found[-1].from_ms, max(found[-1].to_ms, times.to_ms))
        else:
            found.append(times)
    for hole in without:
        found = [part for times in found for part in _parts_outside(times, hole)]
    return found


def running_ms(at_ms: int, number: int, steps: Sequence[ClockStep]) -> int:
    """The time of an increment, shifted by the net amount that the clock has jumped ahead since.

    An increment thus ages only while the cluster runs, and a clock that jumps ahead lets nothing
    expire. If the clock has jumped back by more than it has jumped ahead, the time is unchanged.
    """
    moved_ms = sum(step.after_ms - step.before_ms for step in steps if step.number > number)
    return at_ms + max(0, moved_ms)


def is_in_future(at_ms: int, now_ms: int) -> bool:
    """Whether a stored time lies ahead of now by more than the tolerance, so a clock is wrong."""
    return at_ms > now_ms + TOLERANCE_MS


def _is_crossed(leap: ClockStep, steps: Sequence[ClockStep]) -> bool:
    shared = (_overlap(leap.times, step.times) for step in steps if step.is_back)
    return any(times.from_ms < times.to_ms for times in shared)


def _overlap(one: TimeRange, other: TimeRange) -> TimeRange:
    return TimeRange(max(one.from_ms, other.from_ms), min(one.to_ms, other.to_ms))


def _parts_outside(times: TimeRange, hole: TimeRange) -> Iterator[TimeRange]:
    if times.from_ms < hole.from_ms:
        yield TimeRange(times.from_ms, min(times.to_ms, hole.from_ms - 1))
    if times.to_ms > hole.to_ms:
        yield TimeRange(max(times.from_ms, hole.to_ms + 1), times.to_ms)

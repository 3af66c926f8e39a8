"""Turns the times that a cron expression names on a zone's wall clock into moments.

                             a time of day, `30 2 * * *`    a rhythm, `30 * * * *`
    the clock skips it       the moment of the change       no moment
    the clock repeats it     the first time                 both times

These are the rules of Debian's cron. They hold for changes at any time and of any length, also at
midnight, by half an hour, or by a whole day. A *wall time* here is a datetime without a zone, and a
moment is in Unix seconds. Used by `recurrence`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from datetime import datetime, timedelta, tzinfo
from typing import Final

import msgspec

from restate_node.types.execution.schedules import unix_ms_of, utc_of

SKIPPED_MAX: Final = 50
"""If the clock skips this many matches in a row, the expression has no moments."""
_SECOND: Final = timedelta(seconds=1)


class WallClock(msgspec.Struct, frozen=True):
    """The clock of one zone, and the times on it that match an expression."""

    zone: tzinfo
    match_after: Callable[[datetime], datetime | None]

    def next_time_of_day(self, after_s: int) -> int | None:
        """The next moment for a schedule with a fixed time of day.

        A time that the clock repeats matches only once, and a time that it skips matches at the
        moment of the change.
        """
        wall = self._shown(after_s)
        before_s, behind_s = self._readings(wall)
        if before_s < after_s:  # the clock repeats this time: continue where it was set back
            wall = self._shown(self._change(before_s, behind_s) - 1)
        if (match := self.match_after(wall)) is None:
            return None
        before_s, behind_s = self._readings(match)
        return before_s if before_s <= behind_s else self._change(behind_s, before_s)

    def next_of_rhythm(self, after_s: int) -> int | None:
        """The next Unix time after `after_s` at which the wall clock matches the expression.

        If the clock is set back and shows a time twice, that time matches twice.
        """
        found = [self._first_shown(after_s + 1)]
        before_s, behind_s = self._readings(self._shown(after_s + 1))
        if after_s + 1 < behind_s:  # the clock will be set back, and show earlier matches again
            found.append(self._first_shown(self._change(before_s, behind_s)))
        return min((at_s for at_s in found if at_s is not None), default=None)

    def _first_shown(self, from_s: int) -> int | None:
        """The Unix time of the first cron match at or after the wall time of `from_s`."""
        for _ in range(SKIPPED_MAX):
            if (match := self.match_after(self._shown(from_s) - _SECOND)) is None:
                break
            before_s, behind_s = self._readings(match)
            if before_s <= behind_s:
                return before_s if before_s >= from_s else behind_s
            from_s = self._change(behind_s, before_s)
        return None

    def _readings(self, wall: datetime) -> tuple[int, int]:
        """The two Unix times of a wall time: by the UTC offset before a clock change, and after it.

        They are equal for most times. The first is lower for a repeated time, and higher for a
        skipped one.
        """
        before, behind = (wall.replace(tzinfo=self.zone, fold=fold) for fold in (0, 1))
        return unix_ms_of(before) // 1000, unix_ms_of(behind) // 1000

    def _change(self, first_s: int, last_s: int) -> int:
        """Find the Unix time between `first_s` and `last_s` at which the UTC offset changes."""
        old, moments = self._local(first_s).utcoffset(), range(first_s, last_s)
        return first_s + bisect_left(moments, True, key=lambda s: self._local(s).utcoffset() != old)

    def _shown(self, at_s: int) -> datetime:
        return self._local(at_s).replace(tzinfo=None, fold=0)

    def _local(self, at_s: int) -> datetime:
        return utc_of(at_s * 1000).astimezone(self.zone)

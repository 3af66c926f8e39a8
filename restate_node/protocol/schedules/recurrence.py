"""The moments of a schedule, and which of them is due.

    moments   ──●───────●───────●───────●────┬──●──▶
              next    missed  missed  latest now
    all         run, and come back for the following one
    last                                run
    none                                run only if it is at most `LATE_MS_MAX` late

Nodes may have different time zone data, so replicas never use this module while they apply records.
The leader does (`roles.worker.leader.schedules`), and writes the result to the log.

Invariant: each moment and each due time is later than the one before, whatever a zone's clocks do.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from datetime import datetime, tzinfo
from functools import partial
from typing import Final, NamedTuple, TypeAlias

import xxhash

from restate_node.protocol.schedules.wall_clock import WallClock
from restate_node.types.execution.schedules import FireTime, Timing

LATE_MS_MAX: Final = 10_000
"""The delay beyond which a run counts as missed. A change of leader takes less."""
INTERVAL_MS_MIN: Final = 1000
TIME_MS_MAX: Final = 221_845_392_000_000
"""The latest time of a schedule: the year 9000, well before Python's dates end."""

Zones: TypeAlias = Callable[[str], tzinfo]
"""Finds a time zone, as `zoneinfo.ZoneInfo` does."""

NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
}


class InvalidSchedule(ValueError):
    """The schedule is invalid. The message says what to change."""


class NextFireTimes(NamedTuple):
    """The fire time to run now, if any, and the next fire time to wait for."""

    run_ms: int | None
    next: FireTime | None


class Recurrence:
    """The moments of one schedule. All methods may raise InvalidSchedule."""

    def __init__(self, name: str, timing: Timing, zones: Zones) -> None:
        self._name = name
        self._timing = timing
        try:
            self._zone = zones(timing.time_zone)
        except (LookupError, ValueError, OSError, TypeError, RecursionError):  # it tries an import
            raise InvalidSchedule(
                f"unknown time zone {timing.time_zone!r}: write a name such as Europe/Berlin"
            ) from None

    def after(self, unix_ms: int) -> FireTime | None:
        """The first fire time after `unix_ms`; None if the schedule ends before."""
        start_ms, end_ms = self._timing.start_ms, self._timing.end_ms
        at_ms = self._by_rule(unix_ms if start_ms is None else max(unix_ms, start_ms - 1))
        if at_ms >= TIME_MS_MAX or (end_ms is not None and at_ms > end_ms):
            return None
        return FireTime(at_ms, at_ms + self._delay_ms(at_ms))

    def step(self, moment: FireTime, now_ms: int) -> NextFireTimes:
        """Decide by the catch-up policy which fire time runs now, if any, and which comes next.

        `moment` is the fire time that has become due.
        """
        catch_up, following = self._timing.catch_up, self.after(moment.at_ms)
        if catch_up != "all" and _is_due(following, now_ms):
            moment = self._latest_due(moment, now_ms)
            following = self.after(moment.at_ms)
        is_dropped = catch_up == "none" and now_ms - moment.due_ms > LATE_MS_MAX
        return NextFireTimes(None if is_dropped else moment.at_ms, following)

    def _latest_due(self, since: FireTime, now_ms: int) -> FireTime:
        """The latest moment that is due.

        It uses a binary search, because millions may lie between.
        """
        times = range(since.at_ms, now_ms, INTERVAL_MS_MIN)
        beyond = bisect_left(times, True, key=lambda at: not _is_due(self.after(at), now_ms))
        return self.after(times[beyond - 1]) or since

    def _delay_ms(self, at_ms: int) -> int:
        """The jitter of a moment: at most half of the time to the next moment, so that runs stay
        apart.
        """
        if not self._timing.jitter_ms:
            return 0
        delay_ms_max = min(self._timing.jitter_ms, (self._by_rule(at_ms) - at_ms) // 2)
        return xxhash.xxh3_64_intdigest(self._name.encode(), seed=at_ms) % (delay_ms_max + 1)

    def _by_rule(self, after_ms: int) -> int:
        rule = self._timing.rule
        if isinstance(rule, str):
            return _by_cron(rule, self._zone, after_ms)
        return after_ms + rule - (after_ms - (self._timing.start_ms or 0)) % rule


def _is_due(moment: FireTime | None, now_ms: int) -> bool:
    return moment is not None and moment.due_ms <= now_ms


def _by_cron(expression: str, zone: tzinfo, after_ms: int) -> int:
    fields = NICKNAMES.get(expression, expression)
    clock = WallClock(zone, partial(_match_after, fields))
    is_rhythm = any(field.startswith("*") for field in fields.split()[-5:-3])  # minute and hour
    find = clock.next_of_rhythm if is_rhythm else clock.next_time_of_day
    at_s = find(min(after_ms, TIME_MS_MAX) // 1000)
    return TIME_MS_MAX if at_s is None else at_s * 1000


def _match_after(expression: str, wall: datetime) -> datetime | None:
    """The next wall time after `wall` that matches the cron expression.

    cronsim gets no time zone, because it misses times after some changes of the clock.
    """
    from cronsim import CronSim, CronSimError

    try:
        return next(CronSim(expression, wall), None)
    except (CronSimError, AssertionError) as error:  # it asserts on steps such as `1#2/3`
        raise InvalidSchedule(
            f"invalid cron expression {expression!r} ({str(error).lower() or 'bad step'}): write "
            "minute, hour, day of month, month and day of week, such as '30 2 * * MON-FRI'"
        ) from None

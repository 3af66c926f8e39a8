"""Moments around changes of the clock, against a count by minutes."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from random import Random
from zoneinfo import ZoneInfo

import pytest

from restate_node.protocol.schedules.recurrence import Recurrence
from restate_node.types.execution.schedules import Timing, unix_ms_of

MINUTE = timedelta(minutes=1)
CHANGES = {
    "Europe/Berlin": ("2027-03-28", "2027-10-31"),
    "America/Santiago": ("2027-04-04", "2027-09-05"),  # at midnight, as the next three
    "America/Havana": ("2027-03-14", "2027-11-07"),
    "Asia/Beirut": ("2027-03-28", "2027-10-31"),
    "Atlantic/Azores": ("2027-03-28", "2027-10-31"),
    "Australia/Lord_Howe": ("2027-04-04", "2027-10-03"),  # by half an hour
    "Pacific/Chatham": ("2027-04-04", "2027-09-26"),  # at a quarter to three
    "Antarctica/Troll": ("2027-03-28", "2027-10-31"),  # by two hours
    "Europe/Dublin": ("2027-03-28", "2027-10-31"),  # its winter time is the special one
    "Pacific/Apia": ("2011-12-30",),  # by a day
}
MINUTES = {
    "*": range(60),
    "*/30": [0, 30],
    "*/25": [0, 25, 50],
    "0": [0],
    "15,45": [15, 45],
    "29-31": [29, 30, 31],
    "59": [59],
}
HOURS = {"*": range(24), "*/2": range(0, 24, 2), "0-3": range(4), "1,23": [1, 23]}
HOURS |= {str(hour): [hour] for hour in (0, 1, 2, 3, 23)}
WEEKDAYS = {"*": range(1, 8), "SUN": [7], "SAT": [6], "FRI,MON": [5, 1]}


def counted(
    clock: list[tuple[int, datetime]], minute: str, hour: str, weekday: str, second: int
) -> list[int]:
    """Watch a clock, given as moments with their wall times, and note when a job starts."""

    def matches(wall: datetime) -> bool:
        is_time = wall.minute in MINUTES[minute] and wall.hour in HOURS[hour]
        return is_time and wall.isoweekday() in WEEKDAYS[weekday]

    if "*" in minute + hour:
        return [at_ms + second * 1000 for at_ms, wall in clock[1:] if matches(wall)]
    found, reached = set[int](), clock[0][1]
    for at_ms, wall in clock[1:]:
        while reached < wall:
            reached += MINUTE
            if matches(reached):
                found.add(at_ms + second * 1000 * (reached == wall))
    return sorted(found)


@pytest.mark.slow_after(5)
@pytest.mark.medium
@pytest.mark.parametrize(("name", "day"), [(z, day) for z, days in CHANGES.items() for day in days])
def test_moments_are_those_of_a_count_by_minutes(name: str, day: str) -> None:
    """Goal: five and six fields follow the manual's rules in every kind of zone. How: random
    expressions for three days around a change, asked from random times and from their moments.
    """
    rng, zone = Random(name + day), ZoneInfo(name)
    start = datetime.fromisoformat(day).replace(tzinfo=UTC) - timedelta(hours=36)
    times = [(start + count * MINUTE).astimezone(zone) for count in range(3 * 24 * 60)]
    assert times[0].utcoffset() != times[-1].utcoffset()
    clock = [(unix_ms_of(time), time.replace(tzinfo=None)) for time in times]
    change_ms = next(unix_ms_of(t) for t in times if t.utcoffset() != times[0].utcoffset())
    for _ in range(25):
        minute, hour, weekday = (rng.choice(list(field)) for field in (MINUTES, HOURS, WEEKDAYS))
        second = rng.choice([None, 0, 20])
        rule = f"{'' if second is None else second} {minute} {hour} * * {weekday}".strip()
        recurrence = Recurrence("a", Timing(rule, name), ZoneInfo)
        expected = counted(clock, minute, hour, weekday, second or 0)
        near = sorted(expected, key=lambda at_ms: abs(at_ms - change_ms))[:10]
        around = [change_ms + rng.randrange(-7_500_000, 7_500_000) for _ in range(10)]
        for after_ms in (clock[1][0] - 1, change_ms - 1, change_ms, *near, *around):
            moment = recurrence.after(after_ms)
            assert moment is not None
            found_ms = moment.at_ms if moment.at_ms < clock[-1][0] + 60_000 else None
            assert found_ms == next((at for at in expected if at > after_ms), None), (
                rule,
                after_ms,
            )

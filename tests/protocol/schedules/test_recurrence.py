"""The moments of schedules: rules, clock changes, downtime and jitter, as tables."""

from __future__ import annotations

from datetime import datetime
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest

from restate_node.protocol.schedules.recurrence import Recurrence
from restate_node.types.execution.schedules import CatchUp, FireTime, Timing, unix_ms_of, utc_of

MINUTE_MS, HOUR_MS = 60_000, 3_600_000
BERLIN, SPRING, AUTUMN = "Europe/Berlin", "2027-03-28T01:00+01", "2027-10-31T01:45+02"
SANTIAGO = "America/Santiago"
NEW_YEAR = "2027-01-01T00:00Z"


def moments(timing: Timing, after_ms: int, count: int, name: str = "a") -> list[FireTime]:
    recurrence, found = Recurrence(name, timing, ZoneInfo), list[FireTime]()
    while len(found) < count and (moment := recurrence.after(after_ms)):
        found.append(moment)
        after_ms = moment.at_ms
    return found


@pytest.mark.parametrize(
    ("rule", "zone", "after", "expected"),
    [
        ("30 2 * * *", BERLIN, SPRING, "03-28T03:00+02:00 03-29T02:30+02:00"),
        ("0,30 2,3 * * *", BERLIN, SPRING, "28T03:00+02:00 28T03:30+02:00 29T02:00+02:00"),
        ("30 * * * *", BERLIN, SPRING, "01:30+01:00 03:30+02:00"),
        ("0 30 2 * * *", BERLIN, SPRING, "03-28T03:00+02:00 03-29T02:30+02:00"),
        ("0 30 2 * * *", BERLIN, AUTUMN, "10-31T02:30+02:00 11-01T02:30+01:00"),
        ("*/30 30 2 * * *", BERLIN, SPRING, "28T03:00+02:00 29T02:30+02:00 29T02:30+02:00"),
        ("0 30 * * * *", BERLIN, AUTUMN, "02:30+02:00 02:30+01:00 03:30+01:00"),
        ("*/30 1 * * 0", SANTIAGO, "2027-09-04T12:00-04", "09-05T01:00-03:00"),
        ("*/30 0 * * 0", SANTIAGO, "2027-09-04T12:00-04", "09-12T00:00-03:00"),
        ("30 2 * * *", BERLIN, AUTUMN, "10-31T02:30+02:00 11-01T02:30+01:00"),
        ("30 2 * * *", BERLIN, "2027-10-31T02:10+01", "11-01T02:30+01:00"),
        ("30 * * * *", BERLIN, AUTUMN, "02:30+02:00 02:30+01:00 03:30+01:00"),
        ("15 2 * * *", "Australia/Lord_Howe", "2023-10-01T00:00+10:30", "01T02:30+11:00"),
        ("@daily", "America/Sao_Paulo", "2018-11-03T12:00-03", "04T01:00-02:00 05T00:00-02:00"),
        ("0 9 * * *", "Pacific/Apia", "2011-12-29T10:00-10", "31T00:00+14:00 31T09:00+14:00"),
        ("0 0 29 2 *", "UTC", NEW_YEAR, "2028-02-29T00:00+00:00 2032-02-29T00:00+00:00"),
        ("0 0 L * *", "UTC", NEW_YEAR, "01-31T00:00+00:00 02-28T00:00+00:00"),
        ("0 0 * * MON#2", "UTC", NEW_YEAR, "01-11T00:00+00:00"),
        (HOUR_MS, "UTC", "2027-01-01T00:20Z", "01T01:00+00:00 01T02:00+00:00"),
    ],
)
def test_moments(rule: str | int, zone: str, after: str, expected: str) -> None:
    """Goal: no clock change loses or doubles a daily run. How: the ends of local times."""
    ends = expected.split()
    found = moments(Timing(rule, zone), unix_ms_of(datetime.fromisoformat(after)), len(ends))
    texts = [utc_of(m.at_ms).astimezone(ZoneInfo(zone)).isoformat("T", "minutes") for m in found]
    assert [text[-len(end) :] for text, end in zip(texts, ends, strict=True)] == ends


def test_an_hour_that_is_always_skipped_has_no_moments() -> None:
    """Goal: the search ends. How: each minute of the hour that Berlin skips each year."""
    assert (
        moments(Timing("* 2 * 3 0L", BERLIN), unix_ms_of(datetime.fromisoformat(SPRING)), 1) == []
    )


@pytest.mark.parametrize("rule", [MINUTE_MS, "* * * * *"])
def test_start_and_end_are_included(rule: str | int) -> None:
    """Goal: the bounds are moments themselves. How: all moments of a short schedule."""
    timing = Timing(rule, start_ms=5 * MINUTE_MS, end_ms=7 * MINUTE_MS)
    assert [moment.at_ms / MINUTE_MS for moment in moments(timing, 0, 9)] == [5, 6, 7]


@pytest.mark.parametrize("rule", [MINUTE_MS, "* * * * *"])
@pytest.mark.parametrize(
    ("catch_up", "now_s", "end_s", "run_s", "next_s"),
    [
        ("none", 70, None, 60, 120),
        ("none", 71, None, None, 120),
        ("none", 605, None, 600, 660),
        ("none", 630, None, None, 660),
        ("none", 605, 200, None, None),
        ("last", 119, None, 60, 120),
        ("last", 120, None, 120, 180),
        ("last", 630, 200, 180, None),
        ("last", 600_000_030, None, 600_000_000, 600_000_060),
        ("all", 630, None, 60, 120),
        ("all", 630, 60, 60, None),
    ],
)
def test_steps(
    *,
    rule: str | int,
    catch_up: CatchUp,
    now_s: int,
    end_s: int | None,
    run_s: int | None,
    next_s: int | None,
) -> None:
    """Goal: the policy decides after a downtime, or a clock that was set forward. How: the moment
    at 60 s is due.
    """
    timing = Timing(rule, end_ms=end_s and end_s * 1000, catch_up=catch_up)
    step = Recurrence("a", timing, ZoneInfo).step(FireTime(MINUTE_MS, MINUTE_MS), now_s * 1000)
    assert (step.run_ms and step.run_ms / 1000) == run_s
    assert (step.next and step.next.at_ms / 1000) == next_s


@pytest.mark.parametrize(("jitter_ms", "delay_ms_max"), [(5000, 5000), (HOUR_MS, 30_000)])
def test_jitter(jitter_ms: int, delay_ms_max: int) -> None:
    """Goal: jitter spreads runs and schedules, and loses no run. How: a hundred moments."""
    timing = Timing(MINUTE_MS, jitter_ms=jitter_ms, catch_up="none")
    found = moments(timing, 0, 100)
    delays = [(moment.due_ms - moment.at_ms) / delay_ms_max for moment in found]
    assert 0 <= min(delays) < 0.1 < 0.9 < max(delays) <= 1
    assert found != moments(timing, 0, 100, name="b")
    for moment, following in pairwise(found):
        step = Recurrence("a", timing, ZoneInfo).step(found[0], moment.due_ms)
        assert step == (moment.at_ms, following)

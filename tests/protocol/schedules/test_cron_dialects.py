"""Cron expressions as people bring them from other programs."""

from __future__ import annotations

from datetime import datetime

import pytest
from cronsim import CronSim

from restate_node.protocol.schedules.cron_dialects import read_spelling, step_objection
from restate_node.protocol.schedules.recurrence import NICKNAMES, InvalidSchedule


@pytest.mark.parametrize(
    ("written", "stored"),
    [
        (" 30  2 * * mon-fri", "30 2 * * mon-fri"),
        ("0,0 0-5/2 L,LW 1-12 0-7,5L,1#2", "0,0 0-5/2 L,LW 1-12 0-7,5L,1#2"),
        ("0 0 12 * * ?", "0 0 12 * * *"),
        ("0 0/5 14 ? * MON-FRI *", "0 0/5 14 * * MON-FRI"),
        ("0 15 10 ? * FRI#3,FRIL", "0 15 10 * * FRI#3,5L"),
        ("0 9 ? * 1", "0 9 * * 1"),
        ("0 9 * * SAT-SUN", "0 9 * * SAT,SUN"),
        ("0 9 * * mon-sun", "0 9 * * MON,TUE,WED,THU,FRI,SAT,SUN"),
        ("0 9 * * 5-1,7-2", "0 9 * * FRI,SAT,SUN,MON,TUE"),
        ("0 9 * * FRI-TUE/2", "0 9 * * FRI,SUN,TUE"),
        ("58-1 22-2 * * *", "58,59,0,1 22,23,0,1,2 * * *"),
        ("0 12,21-4/3 30-2 NOV-FEB *", "0 12,21,0,3 30,31,1,2 NOV,DEC,JAN,FEB *"),
        ("0 9 * January Monday-Friday", "0 9 * Jan Mon-Fri"),
        ("@midnight", "@daily"),
        ("@annually", "@yearly"),
        ("@HOURLY", "@hourly"),
    ],
)
def test_stored_form(written: str, stored: str) -> None:
    """Goal: the same times, in a form that cronsim takes, as leaders of 0.2.0 do. How: table."""
    assert read_spelling(written) == read_spelling(stored) == (stored, None, None)
    assert next(CronSim(NICKNAMES.get(stored, stored), datetime(2030, 1, 1)))


@pytest.mark.parametrize(
    ("written", "fields"),
    [
        ("CRON_TZ=Europe/Paris 0 9 * * *", ("0 9 * * *", None, "Europe/Paris")),
        ("TZ='Asia/Tokyo' @midnight", ("@daily", None, "Asia/Tokyo")),
        ("@every 1h30m", (None, "1h30m", None)),
    ],
)
def test_other_fields(written: str, fields: tuple[str | None, ...]) -> None:
    """Goal: a zone or an interval in the expression goes to its field. How: table."""
    assert read_spelling(written) == fields


@pytest.mark.parametrize(
    ("written", "cause"),
    [
        ("0 0 12 ? * 2", "1 is Sunday for Quartz"),
        ("0 0 12 ? * MON,6L", "1 is Sunday for Quartz"),
        ("0 0 12 * * 2-6 *", "1 is Sunday for Quartz"),
        ("0 12 * * ? *", "as at AWS"),
        ("0 12 ? * MON *", "as at AWS"),
        ("0 0 12 * * ? 2030", "start and end"),
        ("? 9 * * *", r"write \* for minutes"),
        ("0 9 28-4/2 * *", "months differ in length"),
        ("@reboot", "@hourly, @daily"),
    ],
)
def test_ambiguous_spellings(written: str, cause: str) -> None:
    """Goal: no schedule runs at other times than its author meant. How: table."""
    with pytest.raises(InvalidSchedule, match=cause):
        read_spelling(written)


@pytest.mark.parametrize(
    ("form", "size"),
    [
        ("*/{} * * * * *", 60),
        ("*/{} * * * *", 60),
        ("0 5,0-59/{} * * * *", 60),
        ("0 0/{} * * *", 24),
        ("0 0 */{} * *", 31),
        ("0 0 1 */{} *", 12),
        ("0 0 * * */{}", 7),
    ],
)
def test_steps_beyond_their_field(form: str, size: int) -> None:
    """Goal: the answer points to `every`. How: the largest step of each field, and one more."""
    assert step_objection(form.format(size)) is None
    assert "use every" in str(step_objection(form.format(size + 1)))

"""A datetime keeps the name of its time zone, in arguments and in results."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, tzinfo
from typing import NamedTuple
from zoneinfo import ZoneInfo

import pydantic
import pytest

from restate_node.tasks.values import Signature
from tests.tasks.test_task_values import echo_of

BERLIN = datetime(2027, 3, 25, 9, tzinfo=ZoneInfo("Europe/Berlin"))
PARIS = BERLIN.replace(tzinfo=ZoneInfo("Europe/Paris"))
FIXED = datetime.fromisoformat(BERLIN.isoformat())


@dataclass(frozen=True)
class Course:
    start: datetime
    end: datetime = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "end", self.start + timedelta(days=7))


class Slot(NamedTuple):
    start: datetime


class Meeting(pydantic.BaseModel, frozen=True):
    starts: list[datetime]


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (datetime, BERLIN),
        (datetime, BERLIN.replace(month=10, day=31, hour=2, minute=30, fold=1)),
        (datetime, BERLIN.replace(day=28, hour=2, minute=30)),
        (datetime | None, BERLIN.astimezone(UTC)),
        (None, {"a": [BERLIN, FIXED, PARIS, BERLIN.replace(tzinfo=None)], BERLIN: 1}),
        (frozenset[datetime], frozenset([BERLIN])),
        (tuple[Slot, Course], (Slot(PARIS), Course(BERLIN))),
        (Meeting, Meeting(starts=[PARIS, BERLIN])),
    ],
    ids=lambda one: type(one).__name__,
)
def test_a_zone_arrives(hint: object, value: object) -> None:
    """Goal: in each place, and at a repeated or a skipped hour. How: a job returns its argument."""
    assert repr(echo_of(hint).delay(value).result()) == repr(value)


def test_the_json_has_only_the_offset() -> None:
    """Goal: handlers and HTTP clients read it. How: encode without the headers."""
    signature = Signature(echo_of(datetime).__wrapped__, "echo")
    assert json.loads(signature.encode([BERLIN], {}).text) == {"given": BERLIN.isoformat()}
    assert json.loads(signature.encode_result(BERLIN)) == BERLIN.isoformat()


def test_a_zone_without_a_name_is_refused() -> None:
    """Goal: its rules are not lost silently. How: a zone like those of dateutil."""

    class Nameless(tzinfo):
        def utcoffset(self, moment):
            return moment and timedelta(hours=1)

    with pytest.raises(TypeError, match=r"use zoneinfo\.ZoneInfo"):
        echo_of(datetime).delay(BERLIN.replace(tzinfo=Nameless()))

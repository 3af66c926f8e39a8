"""A value arrives unchanged, or `delay` refuses it. In the eager mode, with generated values."""

from __future__ import annotations

import dataclasses
import enum
import operator
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from random import Random
from typing import Any, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest

from restate_node import Tasks
from restate_node.tasks.values import Signature

BERLIN, NEW_YORK = ZoneInfo("Europe/Berlin"), ZoneInfo("America/New_York")
ZONES = None, UTC, timezone(timedelta(hours=1)), BERLIN, NEW_YORK, ZoneInfo("Europe/Paris")
WALL_TIMES = (2027, 10, 15, 9), (2027, 11, 7, 1, 30), (2027, 10, 31, 2, 30), (2027, 3, 28, 2, 30)
"""A usual one, one that each of two zones repeats, and a skipped one."""
CASES = 300


class Color(enum.Enum):
    RED = "red"
    ONE = 1


def moment(rng: Random) -> datetime:
    zone = rng.choice(ZONES)
    return datetime(*rng.choice(WALL_TIMES), tzinfo=zone, fold=rng.randrange(2) if zone else 0)


SCALARS = {
    str: lambda rng: rng.choice(["", "red", "1", "2027-10-15", "09:00:00", str(UUID(int=1))]),
    int: lambda rng: rng.choice([0, 1, -7, 2**70]),
    float: lambda rng: rng.choice([0.5, 1.0, 1e300, float("inf")]),
    bool: lambda rng: rng.random() < 0.5,
    bytes: lambda rng: rng.choice([b"", b"red", b"\xff"]),
    UUID: lambda rng: UUID(int=rng.randrange(3)),
    Decimal: lambda rng: Decimal(rng.choice(["1", "0.10", "-1E+30"])),
    Path: lambda rng: Path(rng.choice(["red", "/a/b"])),
    Color: lambda rng: rng.choice(list(Color)),
    date: lambda rng: moment(rng).date(),
    time: lambda rng: time(9, tzinfo=rng.choice(ZONES)),
    timedelta: lambda rng: timedelta(days=rng.choice([0, -1, 900_000]), microseconds=1),
    datetime: moment,
}


def derive(record: Any) -> None:
    """Sets an attribute that is no field, from all that the constructor can see."""
    record.seen = described(record.part)


def generate(rng: Random, depth: int) -> tuple[Any, Any]:
    """An annotation, and a function that returns a new value for it."""
    if not depth or rng.random() < 0.2:
        kind = rng.choice([*SCALARS, datetime, datetime, datetime])
        return kind, lambda: SCALARS[kind](rng)
    (hint, make), (other, make_other) = generate(rng, depth - 1), generate(rng, 0)
    plain = dataclasses.make_dataclass("Plain", [("part", hint)])
    derived = dataclasses.make_dataclass(
        "Derived", [("part", hint)], namespace={"__post_init__": derive}
    )
    named, typed = NamedTuple("Named", [("part", hint)]), TypedDict("Typed", {"part": hint})
    shapes = [
        (list[hint], lambda: [make() for _ in range(rng.randrange(3))]),
        (tuple[hint, other], lambda: (make(), make_other())),
        (set[other], lambda: {make_other() for _ in range(3)}),
        (dict[str, hint], lambda: {"b": make(), "a": make()}),
        (dict[other, hint], lambda: {make_other(): make()}),
        (hint | None, lambda: rng.choice([make(), None])),
        (operator.or_(*rng.sample([hint, other], 2)), lambda: rng.choice([make, make_other])()),
        (object, make_other),
        *((kind, lambda kind=kind: kind(part=make())) for kind in (plain, derived, named, typed)),
    ]
    if rng.random() < 0.85 or "Typed" in repr(hint) or depth > 2:
        return rng.choice(shapes)
    model = pydantic.create_model("Model", part=(hint, ...))
    return model, lambda: model(part=make())


def described(value: Any) -> Any:
    """All that a job can see of a value: its type, its parts, and the offset and name of a zone."""
    if isinstance(value, datetime | time):
        return type(value), value.isoformat(), getattr(value.tzinfo, "key", None)
    if isinstance(value, dict):
        return {described(key): described(item) for key, item in value.items()}
    if isinstance(value, set):
        return set(map(described, value))
    if isinstance(value, list | tuple):
        return type(value), [*map(described, value)]
    if dataclasses.is_dataclass(value) or isinstance(value, pydantic.BaseModel):
        return type(value), described(value.part), getattr(value, "seen", None)
    return type(value), repr(value)


def arrivals(hint: object, value: object) -> list[object]:
    """The value as its job gets it, and as the job's result."""
    arrived = []

    def echo(given):
        arrived.append(given)
        return given

    echo.__annotations__ = {"given": hint, "return": hint}
    arrived.append(Tasks("Jobs", eager=True).task(echo).delay(value).result())
    return arrived


@pytest.mark.medium
@pytest.mark.slow_after(2)
@pytest.mark.parametrize("seed", range(40))
def test_each_value_arrives_or_is_refused(seed: int) -> None:
    """Goal: equal, with its types and zones, and few are refused. How: nest random annotations."""
    rng, refused = Random(seed), 0
    for _ in range(CASES):
        hint, make = generate(rng, 3)
        value = make()
        try:
            arrived = arrivals(hint, value)
        except TypeError:
            refused += 1
        else:
            assert [*map(described, arrived)] == [described(value)] * 2, hint
    assert refused < CASES / 4


class Mail(pydantic.BaseModel):
    to: set[int] = pydantic.Field(alias="To")
    at: datetime | None = None
    parts: dict[str, list[Mail]] = {}


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Mail, Mail(To=set(), at=datetime(2027, 11, 7, 1, 30, tzinfo=NEW_YORK, fold=1))),
        (str | datetime, datetime(2027, 10, 15, 9, tzinfo=BERLIN)),
        (Path | str, Path("a")),
        (list[str] | list[UUID], [UUID(int=1)]),
    ],
)
def test_values_that_must_not_be_refused(hint: object, value: object) -> None:
    """Goal: the repeated hour, and unions with `str`. How: send each."""
    assert arrivals(hint, value) == [value] * 2


def test_the_sets_of_a_model_have_one_order() -> None:
    """Goal: a child gets the same key in each process. How: equal sets that iterate differently."""

    def send(mail: Mail) -> None: ...

    mails = [Mail(To=to, parts={"a": [Mail(To=to)]}) for to in ([0, 8], [8, 0])]
    assert list(mails[0].to) != list(mails[1].to)
    assert len({Signature(send, "send").encode([one], {}).text for one in mails}) == 1

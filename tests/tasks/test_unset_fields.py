"""`exclude_unset` means in a job what it means in a direct call."""

import json
from collections import deque
from dataclasses import dataclass
from functools import wraps

import pytest
from pydantic import BaseModel, Field, TypeAdapter
from typing_extensions import TypedDict

from restate_node.tasks import unset_fields
from restate_node.tasks.values import Signature


class Changes(BaseModel, frozen=True):
    name: str | None = Field(None, alias="Name")
    inner: "Changes | None" = None


@dataclass
class Batch:
    changes: list[Changes]


class Pair(TypedDict):
    first: Changes
    second: Changes


class Unusual(BaseModel):
    pair: Pair | None = None
    queue: deque[Changes] = deque()
    former: int = Field(0, deprecated=True)


NOTHING, CLEARED, NESTED = Changes(), Changes(Name=None), Changes(inner=Changes(Name="a"))


def signature(hint: object, *, has_session: bool = False) -> Signature:
    def update(given: hint): ...
    def with_session(session, given: hint): ...

    return Signature(wraps(with_session)(lambda *_: None) if has_session else update, "update")


@pytest.mark.parametrize("has_session", [False, True])
@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Changes, NOTHING),
        (Changes, NESTED),
        (list[Changes | None], [CLEARED, None, NESTED, NOTHING]),
        (dict[int, Changes], {2: NOTHING, 1: CLEARED}),
        (Batch, Batch([NOTHING, CLEARED] * 500)),
        (Unusual, Unusual(queue=[NOTHING])),
        (Unusual, Unusual.model_construct(pair={"second": NOTHING, "first": CLEARED})),
    ],
)
def test_unset_fields_stay_unset(hint: object, value: object, has_session: bool) -> None:
    """Goal: at any depth, and behind a decorator. How: compare both dumps."""
    task, dump = signature(hint, has_session=has_session), TypeAdapter(hint).dump_python
    (arrived,), _ = task.decode(task.encode([value], {}))
    assert dump(arrived, exclude_unset=True) == dump(value, exclude_unset=True)


def test_the_arguments_have_all_fields() -> None:
    """Goal: workers and children's keys of 0.8.0 still fit. How: read the JSON."""
    text = signature(Changes).encode([NOTHING], {}).text
    assert json.loads(text) == {"given": {"Name": None, "inner": None}}


def test_a_header_beyond_its_limit(monkeypatch) -> None:
    """Goal: no job runs with all fields set instead. How: a tiny limit."""
    monkeypatch.setattr(unset_fields, "HEADER_BYTES_MAX", 4)
    with pytest.raises(ValueError, match="too many models"):
        signature(Changes).encode([NOTHING], {})


@pytest.mark.parametrize("header", ["", "é", "AAAA", "eJwzBAAAMgAy"])
def test_a_wrong_header(header: str) -> None:
    """Goal: it counts as unfit arguments. How: no Base64, no zlib, and the JSON `1`."""
    task = signature(Changes)
    with pytest.raises(TypeError, match="cannot be read"):
        task.decode(task.encode([NOTHING], {})._replace(unset=header))

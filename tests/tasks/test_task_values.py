"""Arguments and results keep their types, or fail at the caller. All in the eager mode."""

from __future__ import annotations

import enum
import functools
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from math import inf, nan
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal, NamedTuple, NewType, TypedDict
from uuid import UUID

import pydantic
import pytest
from django.utils.functional import lazystr

from restate_node import Tasks
from restate_node.embedding import ConfigurationError
from restate_node.tasks.converters import TAG
from restate_node.tasks.values import ARGUMENTS_BYTES_MAX, Signature

if TYPE_CHECKING:
    from collections.abc import Sequence

ID = UUID(int=7)
NOON = datetime(2026, 1, 2, 12, tzinfo=UTC)


class Color(enum.Enum):
    RED = 1


@dataclass
class Line:
    price: Decimal
    parts: list[Line] = field(default_factory=list)


@dataclass
class LongLine(Line):
    length: int = 0


class Order(pydantic.BaseModel):
    id: UUID = pydantic.Field(alias="Id")


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class Point(NamedTuple):
    at: date


class Row(TypedDict):
    id: UUID


def echo_of(hint: object) -> Any:
    def echo(given):
        return given

    echo.__annotations__ = {} if hint is None else {"given": hint, "return": hint}
    return Tasks("Jobs", eager=True).task(echo)


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (None, {"a": [1, 2.5, None, True, "é\ud800"]}),
        (None, [ID, NOON, NOON.date(), time(1), {"total": Decimal("1.50")}, b"\xff"]),
        (None, {1: {ID: float("inf")}}),
        (None, {TAG: ["UUID", "a user's text"]}),
        (dict, {TAG: ["unfit", "a user's text"]}),
        (dict[str, list], {TAG: ["dict", [[1, "a user's text"]]]}),
        (dict[str, Any], {"at": NOON}),
        (float, float("nan")),
        (str | bytes, b"a"),
        (pydantic.PastDate, NOON.date()),
        (pydantic.HttpUrl, pydantic.HttpUrl("https://example.com")),
        (UUID, ID),
        (NewType("Key", UUID), ID),
        (Annotated[UUID, "x"], ID),
        (UUID | None, None),
        (UUID | int, ID),
        (UUID | str, str(ID)),
        (timedelta | int, 5),
        (timedelta | int, timedelta(seconds=5)),
        (Decimal | float, 1.5),
        (Decimal | float, Decimal("1.5")),
        (Color | int, 1),
        (Row | None, {"id": ID}),
        (datetime, NOON),
        (date | datetime, NOON),
        (date, NOON.date()),
        (time, time(1, 2)),
        (timedelta, timedelta(days=1, microseconds=1)),
        (Decimal, Decimal("0.10")),
        (Path, Path("/a")),
        (Color, Color.RED),
        (Literal["a", 1], 1),
        (float, 1),
        (Line, Line(Decimal(1), [Line(Decimal(2))])),
        (Order, Order(Id=ID)),
        (Point, Point(NOON.date())),
        (Row, {"id": ID}),
        (set[UUID], {ID}),
        (tuple[int, UUID], (1, ID)),
        (tuple[UUID, ...], (ID,)),
        (dict[int, list[date]], {1: [NOON.date()]}),
        (dict[UUID, Color], {ID: Color.RED}),
        (list[float | None] | None, [1, 0.5, None]),
        (dict[str, list[Line]] | None, {"a": [Line(Decimal(1))]}),
    ],
)
def test_a_value_arrives_as_it_was_sent(hint: object, value: object) -> None:
    """Goal: the annotation restores the type. How: send it as an argument, and as the result."""
    assert repr(echo_of(hint).delay(value).result()) == repr(value)


@pytest.mark.parametrize(
    ("hint", "value", "reason"),
    [
        (None, {"a": [{1}]}, r"given\['a'\]\[0\] is a set, which JSON lacks"),
        (None, Line(Decimal(1)), "given is a Line, which JSON lacks"),
        (None, {(1, 2): 3}, r"given, the key \(1, 2\), would arrive as a list"),
        (str, ID, "given is a UUID, but its annotation is str"),
        (pydantic.AwareDatetime, datetime(2026, 1, 2), "given is no AwareDatetime"),
        (pydantic.SecretStr, pydantic.SecretStr("x"), "given is no SecretStr"),
        (int, "7", "given is a str, but its annotation is int"),
        (int | None, "7", "given is a str, but its annotation is int"),
        (UUID, None, "given is a NoneType"),
        (date, NOON, "given is a datetime"),
        (datetime | date, NOON.date(), "given would arrive as a datetime"),
        (timedelta | float, timedelta(seconds=5), "given would arrive as a float"),
        (Line | dict, {"price": "1"}, "given would arrive as a Line"),
        (list[Line] | list[dict], [{"price": "1"}], "given would arrive as a Line"),
        (dict[str, UUID] | dict[str, str], {"a": str(ID)}, "given would arrive as a UUID"),
        (Line, Line(0.1), "given.price is a float"),
        (Line, LongLine(Decimal(1)), "given is a LongLine"),
        (Login, Login(password="x"), "given is no Login: its JSON does not restore it"),
        (Row, {}, "given is no Row: it lacks 'id'"),
        (Literal["a"], "b", "given is a str that does not fit"),
        (list[str], "ab", "given is a str that does not fit"),
        (tuple[int, int], (1,), "given has 1 items"),
        (complex, 1j, "given is annotated as a complex, which JSON lacks"),
    ],
)
def test_a_wrong_value_fails_at_the_caller(hint: object, value: object, reason: str) -> None:
    """Goal: no job gets another value than was sent. How: each error names the argument."""
    with pytest.raises(TypeError, match=f"echo\\(\\): the argument {reason}"):
        echo_of(hint).delay(value)


@pytest.mark.parametrize("hint", [None, str, str | None])
def test_lazy_text_arrives_as_text(hint: object) -> None:
    """Goal: `gettext_lazy` travels, as with Celery. How: with and without an annotation."""
    assert repr(echo_of(hint).delay(lazystr("Welcome")).result()) == "'Welcome'"


@pytest.mark.parametrize(
    ("hint", "value"),
    [(UUID, ID), (dict[int, str], {1: "a"}), (dict[UUID, dict[int, datetime]], {ID: {1: NOON}})],
)
def test_an_annotation_may_be_added_later(hint: object, value: object) -> None:
    """Goal: a waiting job keeps its value. How: only the worker has the annotation."""
    old, new = (Signature(echo_of(one).__wrapped__, "echo") for one in (None, hint))
    assert new.decode(old.encode([value], {})) == ([value], {})


def test_an_unfit_result_fails_only_its_reader() -> None:
    """Goal: work that is done does not count as failed. How: return what JSON lacks."""
    jobs = Tasks("Jobs", eager=True)
    job = jobs.task(name="make")(lambda: object()).delay()
    assert job.status() == "succeeded"
    for handle in (job, jobs.job(job.id)):
        with pytest.raises(TypeError, match="the result is a object"):
            handle.result()


def save(row: Line, session: complex, tenant: str = "public") -> str: ...
def load(session: complex, row: Line | None = None) -> str: ...
def label(session, row: int, text: str = "") -> str: ...
def purge(row: int, tenant: str = "public", *more: int) -> str: ...


def spied(function):
    return functools.wraps(function)(lambda *args, **kwargs: repr((args, kwargs)))


@pytest.mark.parametrize(
    ("function", "args", "kwargs"),
    [
        (save, [Line(Decimal(1))], {"tenant": "acme"}),
        (load, [Line(Decimal(1))], {}),
        (purge, [7], {"tenant": "acme"}),
        (label, [7, "x"], {}),
        (purge, [], {"row": 7}),
        (purge, [7, "acme", 8], {}),
        (purge, [7], {"of_decorator": ID}),
    ],
)
def test_a_decorator_gets_the_call_that_was_made(function, args, kwargs) -> None:
    """Goal: a job does what a direct call does. How: decorators add, read and take arguments."""
    task = Tasks("Jobs", eager=True).task(spied(function))
    assert task.delay(*args, **kwargs).result() == task(*args, **kwargs)


def test_a_new_keyword_behind_a_decorator_needs_new_code() -> None:
    """Goal: an old worker declines the job. How: the decorator adds an argument to both."""

    def later(session: complex, row: Line | None = None, force: bool = False) -> str: ...

    old, new = Signature(spied(load), "load"), Signature(spied(later), "load")
    assert old.decode(new.encode([], {"of_decorator": 1})) == ([], {"of_decorator": 1})
    with pytest.raises(TypeError, match="unexpected keyword argument 'force'"):
        old.decode(new.encode([], {"force": True}))


def test_a_decorator_changes_no_accepted_call() -> None:
    """Goal: children keep their keys, and annotations hold. How: the JSON of release 0.8.0."""
    signature = Signature(spied(purge), "purge")
    assert signature.encode([7], {"tenant": "a"}).text == '{"row": 7, "tenant": "a"}'
    with pytest.raises(TypeError, match="row is a str"):
        signature.encode(["7"], {})
    for function, args in ((label, [7, "x"]), (spied(label), ["7", "x"])):
        with pytest.raises(TypeError, match="row is a str"):
            Signature(function, "label").encode(args, {})


def test_the_digest_follows_the_annotations() -> None:
    """Goal: only a changed annotation changes it. How: define similar ones, in two modules."""

    def digests(module: str) -> list[str]:
        checked = Annotated[int, pydantic.AfterValidator(lambda value: value)]
        fields = int, (int, 0), checked, pydantic.PositiveInt, list[Line], list[LongLine]
        hints = [None, int, int | None, Literal["a"], Literal["a", "b"], Row, Point]
        hints += [pydantic.create_model("M", __module__=module, a=one) for one in fields]
        hints += [list[enum.Enum("E", names, module=module)] for names in ("a", "a b")]
        hints += [make_dataclass("D", [one]) for one in (("a", int), ("a", str), ("b", int))]
        return [Signature(echo_of(hint).__wrapped__, "echo").digest for hint in hints]

    found = digests(__name__)
    assert found == digests("__main__") and len(set(found)) == len(found)


def test_each_kind_of_parameter() -> None:
    """Goal: a job is bound as a call is. How: compare both, and pass wrong arguments."""

    @Tasks("Jobs", eager=True).task
    def all_kinds(a, b=2, /, c=3, *rest: UUID, self: Sequence[int] = (), **more: date) -> str:
        return repr((a, b, c, rest, list(self), more))

    for args, kwargs in (
        ((1,), {}),
        ((1,), {"c": 4, "self": [1]}),
        ((1, 5, 6, ID), {"more": NOON.date()}),
    ):
        assert all_kinds.delay(*args, **kwargs).result() == all_kinds.__wrapped__(*args, **kwargs)
    assert all_kinds(1, self=[2]) == "(1, 2, 3, (), [2], {})"
    with pytest.raises(TypeError, match="missing a required argument: 'a'"):
        all_kinds.delay()
    with pytest.raises(ValueError, match="the argument c is too large"):
        all_kinds.delay(1, c="x" * ARGUMENTS_BYTES_MAX)


async def test_eager_jobs_of_async_code() -> None:
    """Goal: the eager mode needs no node. How: run both kinds of function, then switch it off."""
    jobs = Tasks("Jobs", eager=True)

    @jobs.task
    async def inverse(number: int) -> float:
        return 1 / number

    @jobs.task(time_limit_s=1)
    def both(number: int) -> float:
        return number + inverse.delay(number).result()

    job = await both.using(after_s=3600).adelay(2)
    assert (await job.aresult(), await job.astatus(), job.cancel()) == (2.5, "succeeded", False)
    with pytest.raises(ZeroDivisionError):
        await inverse.adelay(0)
    jobs.eager = False
    with pytest.raises(ConfigurationError, match="has not opened a node"):
        both.delay(1)


@pytest.mark.parametrize(
    "options",
    [
        {"retries": -1},
        {"concurrency": 0},
        {"time_limit_s": "1"},
        {"rate": "10/m"},
        {"name": "a.b"},
        {"name": "taken"},
        {"cron": "@daily"},
        {"reuse_process": True},
        {"retries": 1, "rerun_after_crash": False},
        {"retry_delay_s": 1},
        *(
            {"retry_delay_s": wrong, "retries": 1}
            for wrong in (0, -1, 1e-4, 1e300, 10**400, nan, inf, True, "60", timedelta(minutes=1))
        ),
    ],
)
def test_a_wrong_option_fails_at_the_definition(options: dict[str, Any]) -> None:
    """Goal: no worker starts with it. How: the error names the option."""
    jobs = Tasks("Jobs")
    jobs.task(name="taken")(lambda: None)
    with pytest.raises(ValueError, match=f"{next(iter(options))}="):
        jobs.task(**{"name": "free"} | options)(lambda needed: None)


def test_a_decorator_with_other_names_for_its_parameters() -> None:
    """Goal: it gets the argument that the caller has named. How: it reads its first one."""

    def bill(customer: int) -> int: ...

    locked = functools.wraps(bill)(lambda key, *_, **__: key)
    assert Tasks("Jobs", eager=True).task(locked).delay(customer=7).result() == 7


def test_a_taken_name_is_reported_with_its_module() -> None:
    """Goal: the error leads to the other task. How: two functions of different modules."""
    jobs = Tasks("Jobs")
    jobs.task(name="send")(echo_of(int).__wrapped__)
    with pytest.raises(ValueError, match=f"'send' is taken by a task in the module {__name__}:"):
        jobs.task(name="send")(pytest.approx)

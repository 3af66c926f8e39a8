"""No field of a record changes on its way: it arrives, or `delay` refuses it."""

from __future__ import annotations

import threading
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import nullcontext
from dataclasses import InitVar, dataclass, field, fields, make_dataclass
from datetime import datetime
from http import HTTPMethod
from typing import Any, NamedTuple
from uuid import UUID, uuid4

import pydantic
import pytest
from pydantic.alias_generators import to_camel

from restate_node.tasks import changed_fields
from restate_node.tasks.details import HEADER_BYTES_MAX
from restate_node.tasks.values import Signature
from tests.tasks.test_task_values import echo_of

CAMEL = pydantic.ConfigDict(alias_generator=to_camel)


@pydantic.dataclasses.dataclass(config=CAMEL)
class Purge:
    account_id: int
    dry_run: bool = False
    note: str = None


@pydantic.dataclasses.dataclass
class Aliased:
    by_name: int = pydantic.Field(0, validation_alias="a")
    by_choice: int = pydantic.Field(0, validation_alias=pydantic.AliasChoices("b", "c"))
    by_path: int = pydantic.Field(0, validation_alias=pydantic.AliasPath("d", 0))


@dataclass(frozen=True)
class Price:
    cents: int

    def __post_init__(self) -> None:
        object.__setattr__(self, "cents", self.cents * 100)


@dataclass
class Basket:
    prices: dict[str, list[Price]]
    name: str = None
    id: UUID = field(init=False, default_factory=uuid4)


@dataclass
class Guarded:
    lock: object = field(init=False, default_factory=threading.Lock)


@dataclass
class Page:
    children: list[Page] = field(default_factory=list)
    parent: Page | None = field(init=False, default=None, repr=False, compare=False)

    def __post_init__(self) -> None:
        for child in self.children:
            child.parent = self


@dataclass
class Line:
    order: Order | None = field(init=False, default=None, repr=False, compare=False)
    history: list = field(init=False, default_factory=list)


@dataclass
class Order:
    number: int
    lines: list[Line]


@dataclass
class Salted:
    salt: InitVar[str]


class Person(pydantic.BaseModel):
    name: str = None
    nickname: str | None
    id: UUID = pydantic.Field(default_factory=uuid4)


class Family(pydantic.BaseModel):
    members: list[Person | int]


class Pair(NamedTuple):
    name: str = None


def arrived(hint: object, value: object) -> object:
    signature = Signature(echo_of(hint).__wrapped__, "echo")
    (argument,), _ = signature.decode(signature.encode([value], {}))
    return argument


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Purge, Purge(accountId=7, dryRun=True)),
        (Aliased, Aliased(a=1, c=2, d=[3])),
        (Price, Price(3)),
        (list[Basket | None], [None, Basket({"a": [Price(1), Price(2)]})]),
        (Person, Person(nickname=None)),
        (Family, Family(members=[1, Person(nickname=None)])),
        (Pair, Pair()),
        (pydantic.JsonValue, {"a": [1, 2.5, True, None, {"b": "c"}]}),
    ],
    ids=lambda one: type(one).__name__,
)
def test_each_field_arrives(hint: object, value: object) -> None:
    """Goal: whatever the class does when it is built. How: aliases, hooks, defaults of None."""
    assert repr(arrived(hint, value)) == repr(value)


def test_a_result_keeps_its_aliased_fields() -> None:
    """Goal: a caller gets them, too. How: return the argument."""
    assert echo_of(Purge).delay(Purge(accountId=7, dryRun=True)).result().dry_run


def test_a_field_that_json_lacks_is_built_anew() -> None:
    """Goal: such a dataclass still travels. How: it has a lock."""
    assert [one.name for one in fields(arrived(Guarded, Guarded()))] == ["lock"]


@pytest.mark.parametrize(
    ("hint", "value", "arrives"),
    [
        (dict[str, list[int]], {"books": [20]}, True),
        (float, 3, True),
        (tuple[UUID, ...], (UUID(int=1),), True),
        (set[int], {1}, True),
        (list[Pair], [Pair("a")], True),
        (Page, Page([Page()]), True),
        (dict[str, list[int]], defaultdict(list, books=[20]), False),
        (dict[str, int], Counter("a"), False),
        (list[dict[str, int]], [OrderedDict(a=1)], False),
        (str, HTTPMethod.PUT, True),
        (UUID, type("UUID7", (UUID,), {})(int=7), True),
        (datetime, type("Timestamp", (datetime,), {})(2030, 1, 2), True),
    ],
)
def test_a_derived_field_arrives_intact_or_is_refused(hint, value, arrives: bool) -> None:
    """Goal: a job never gets another type than its class builds. How: a field with init=False."""
    kind = make_dataclass("Cart", [("index", hint, field(init=False, default="built anew"))])
    sent = kind()
    sent.index = value
    with nullcontext() if arrives else pytest.raises(TypeError, match="index has init=False"):
        assert arrived(kind, sent).index == value


@pytest.mark.parametrize(
    ("build", "value", "is_refused"),
    [
        (lambda: defaultdict(int), defaultdict(int, lamp=2), True),
        (dict, {"user": "ada", "form": OrderedDict(gift=True)}, True),
        (list, [threading.Lock()], True),
        (lambda: None, deque("a"), True),
        (lambda: Counter("a"), Counter(), True),
        (lambda: defaultdict(int), defaultdict(int), False),
        (lambda: [threading.Lock()], [threading.Lock()], False),
        (lambda: None, Counter(), True),
        (lambda: Counter("a"), Counter("aa"), True),
        (dict, {"lamp": 2}, False),
        (threading.Lock, threading.Lock(), False),
    ],
)
def test_items_never_stay_behind(build, value, is_refused: bool) -> None:
    """Goal: no derived container arrives with other items. How: send two carts."""
    kind = make_dataclass("Cart", [("index", Any, field(init=False, default_factory=build))])
    sent = kind()
    sent.index = value
    with pytest.raises(TypeError, match="index has init=False") if is_refused else nullcontext():
        assert len(arrived(list[kind], [sent, sent])) == 2


def test_a_tuple_does_not_hold_a_derived_field_back() -> None:
    """Goal: the job loses no value. How: a tuple without an annotation, which arrives as a list."""
    line = Line()
    line.history.append(("paid", 3))
    assert arrived(Line, line).history == [["paid", 3]]


@pytest.fixture
def encoded(monkeypatch) -> list[object]:
    """The values of the fields that `delay` encodes again."""
    encoded, plain = [], changed_fields._json_of

    def json_of(record: object, name: str) -> object:
        encoded.append(getattr(record, name))
        return plain(record, name)

    monkeypatch.setattr(changed_fields, "_json_of", json_of)
    return encoded


def test_a_parent_that_the_caller_has_set_arrives(encoded) -> None:
    """Goal: it is encoded only once. How: send an order whose class links no line, and a line."""
    order = Order(7, [Line() for _ in range(20)])
    for line in order.lines:
        line.order = order
    assert [line.order.number for line in arrived(Order, order).lines] == [7] * 20
    assert sum(one is order for one in encoded) == 1
    assert arrived(Line, order.lines[0]).order.number == 7


def test_a_parent_is_not_encoded_for_each_child(encoded) -> None:
    """Goal: `delay` takes linear time for a tree. How: its class links the parents."""
    site = arrived(Page, Page([Page() for _ in range(50)]))
    assert site.children[0].parent is site
    assert encoded and not any(isinstance(one, Page) for one in encoded)


def test_the_key_of_a_child_ignores_a_random_field() -> None:
    """Goal: a parent that runs again sends no child twice. How: compare the JSON of two calls."""
    encode = Signature(echo_of(Basket).__wrapped__, "echo").encode
    assert encode([Basket({})], {}).text == encode([Basket({})], {}).text


def test_what_cannot_arrive_is_refused(monkeypatch) -> None:
    """Goal: `delay` raises. How: a set, a class that needs more than its fields, a full header."""
    with pytest.raises(TypeError, match="would change a field"):
        echo_of(set[Price]).delay({Price(1)})
    with pytest.raises(TypeError, match="is no Salted"):
        echo_of(Salted).delay(Salted("x"))
    monkeypatch.setattr("restate_node.tasks.values.HEADER_BYTES_MAX", HEADER_BYTES_MAX // 1000)
    with pytest.raises(ValueError, match="too many dataclasses"):
        echo_of(list[Price]).delay([Price(cents) for cents in range(100)])


def test_a_large_cache_is_refused(monkeypatch) -> None:
    """Goal: no field is left out for its size. How: fields with init=False fill the header."""
    monkeypatch.setattr("restate_node.tasks.values.HEADER_BYTES_MAX", HEADER_BYTES_MAX // 1000)
    with pytest.raises(ValueError, match="too many dataclasses"):
        arrived(list[Basket], [Basket({}) for _ in range(20)])


def test_a_result_keeps_the_fields_that_its_class_would_change() -> None:
    """Goal: as an argument does. How: return a basket with a random id, and with prices."""
    basket = Basket({"a": [Price(1)]})
    assert repr(echo_of(Basket).delay(basket).result()) == repr(basket)


def test_a_new_derived_field_does_not_fit_older_code() -> None:
    """Goal: its job waits, as for any new field. How: only the caller's class has it."""
    before = make_dataclass("Cart", [("number", int)])
    after = make_dataclass("Cart", [("number", int), ("total", int, field(init=False, default=0))])
    cart = after(7)
    cart.total = 500
    sent = Signature(echo_of(after).__wrapped__, "echo").encode([cart], {})
    with pytest.raises(TypeError, match="Cart has no field 'total'"):
        Signature(echo_of(before).__wrapped__, "echo").check(sent)

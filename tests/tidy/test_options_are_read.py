"""Every option does something: code other than its validation and its printing reads it."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from inspect import get_annotations
from typing import Annotated, Any

from restate_node.types.options.node import NodeOptions
from restate_node.types.options.settings import Table, duration, entries, walk
from tests.tidy.sources import Source, of_package
from tests.tidy.typed_reads import typed_reads

NO_READERS = (
    "restate_node/types/options/validation.py",
    "restate_node/node/config/",
    "restate_node/sim/",
)
RESOLUTION = "restate_node/node/config/resolution.py"
"""It derives other options, such as addresses, from those that it reads."""


def fields_of(options: Any, path: str = "") -> Iterator[tuple[str, tuple[str, str]]]:
    """Dotted key, and class and field, of everything below `options`, tables included."""
    for entry in entries(type(options)):
        key = path + entry.key
        *_, owner = (one for one in type(options).__mro__ if entry.name in get_annotations(one))
        yield key, (owner.__name__, entry.name)
        if isinstance(entry.about, Table):
            between = "-" if entry.about.prefix else "."
            yield from fields_of(getattr(options, entry.name), key + between)


@cache
def reads() -> set[tuple[str, str]]:
    """Class and field of each read that has an effect."""
    sources = [source for source in of_package() if "ptions" in source.text]
    readers = {
        source.path
        for source in sources
        if not source.path.startswith(NO_READERS) or source.path == RESOLUTION
    }
    return typed_reads(sources, readers)


def unread(options: Any) -> list[str]:
    """Keys of the options that nothing reads."""
    followed = {about.follows for _, about, _ in walk(options)}  # other options get these values
    places = [(key, place) for key, place in fields_of(options) if key not in followed]
    return [key for key, place in places if place not in reads()]


def test_every_option_is_read() -> None:
    """Goal: no option is a stub. How: find a read of each field of each option class."""
    assert unread(NodeOptions()) == []


@dataclass(frozen=True, slots=True)
class Dead:
    """Other option classes have a field of this name, too."""

    connect_timeout_ms: Annotated[int, duration("Nothing reads it.")] = 1


def test_the_rule_notices() -> None:
    """Goal: the rule has teeth. How: an option whose name is read, but of another class."""
    assert unread(Dead()) == ["connect-timeout"]


def test_reads_have_the_class_of_their_object() -> None:
    """Goal: the rule tells fields of the same name apart. How: one file with each kind."""
    text = """
class Inner:
    limit: int
class Outer:
    limit: int
    inner: Inner | None
class User:
    def __init__(self, outer: Outer) -> None:
        self.mine = outer.inner
    def use(self) -> None:
        return self.mine.limit
"""
    source = Source("a.py", text, ast.parse(text))
    found = typed_reads([source], {"a.py"})
    assert found == {("Outer", "inner"), ("User", "mine"), ("Inner", "limit")}

"""The description of an option: its kind, unit, bounds and documentation.

Every field of the option classes carries, in its annotation, one `Setting` (a value) or one `Table`
(a nested class):

    tick_ms: Annotated[int, duration("How often …", minimum=1)] = 100

The annotation is the one source for all readers, so that they cannot drift apart: the model that
loads a configuration, its JSON Schema, `--help`, `--dump-config`, and the generated files.

The key in a file is the field's name without its unit, in kebab case: `connect_timeout_ms` is
written `connect-timeout = "3s"`. A field whose key differs (Restate's word order is not always
ours) names it.

Invariant: a description never changes a value. Reading and printing text live with the loader.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, fields, is_dataclass, replace
from enum import Enum
from functools import cache
from typing import Any, Final, TypeVar, cast, get_args, get_type_hints

Options = TypeVar("Options")

SECOND_MS = 1000
MINUTE_MS = 60 * SECOND_MS
HOUR_MS = 60 * MINUTE_MS
DAY_MS = 24 * HOUR_MS
KIBIBYTE = 1024
MEBIBYTE = 1024 * KIBIBYTE


class ValueKind(Enum):
    """The type of an option's value, which determines how users write it."""

    TEXT = "text"
    TEXTS = "list of texts"
    FLAG = "true or false"
    COUNT = "whole number"
    RATIO = "number"
    DURATION = "duration"
    SIZE = "size"
    CHOICE = "one of"
    CHOICES = "list of"
    ADDRESS = "host:port"
    URL = "URL"
    URLS = "list of URLs"
    REPLICATION = "replication property"
    LOCATION = "region.zone"
    HEADERS = "table of headers"
    RATE = "rate"


_UNIT_SUFFIX = {ValueKind.DURATION: "_ms", ValueKind.SIZE: "_bytes"}


HIDDEN: Final = "***"
"""Replaces a secret wherever options are shown."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    """The description of one option. Bounds are inclusive, and in the unit of the field."""

    kind: ValueKind
    documentation: str
    minimum: float | None = None
    maximum: float | None = None
    choices: type[Enum] | None = None
    key: str | None = None
    unset: str | None = None
    """The word that users write for None."""
    follows: str | None = None
    """Key of another limit: it bounds this one, and is its default."""
    is_reloaded: bool = False
    """A running node applies a new value."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Table:
    """The description of a nested group of options, which is a TOML table.

    With `prefix`, its options are instead prefixed keys of the enclosing table.
    """

    documentation: str
    prefix: bool = False
    is_reloaded: bool = False
    """As in `Setting`, for all values in it."""


About = TypeVar("About", Setting, Table)


@dataclass(frozen=True, slots=True)
class OptionField:
    """One field of an option class, with its configuration key and its description."""

    name: str
    key: str
    about: Setting | Table
    optional: bool
    annotation: Any = None
    """The type of a value."""


def text(documentation: str, key: str | None = None) -> Setting:
    """Describe an option that takes any text."""
    return Setting(kind=ValueKind.TEXT, documentation=documentation, key=key)


def flag(documentation: str, key: str | None = None) -> Setting:
    """Describe an option that takes `true` or `false`."""
    return Setting(kind=ValueKind.FLAG, documentation=documentation, key=key)


def count(
    documentation: str,
    key: str | None = None,
    minimum: int = 0,
    maximum: int | None = None,
    unset: str | None = None,
) -> Setting:
    """Describe an option that takes a whole number."""
    return Setting(
        kind=ValueKind.COUNT,
        documentation=documentation,
        key=key,
        minimum=minimum,
        maximum=maximum,
        unset=unset,
    )


def ratio(documentation: str, minimum: float = 0.0, maximum: float | None = None) -> Setting:
    """Describe an option that takes a number with a fraction."""
    return Setting(
        kind=ValueKind.RATIO, documentation=documentation, minimum=minimum, maximum=maximum
    )


def duration(
    documentation: str, key: str | None = None, minimum: int = 1, unset: str | None = None
) -> Setting:
    """Describe an option in milliseconds, written as in `100ms`."""
    return Setting(
        kind=ValueKind.DURATION, documentation=documentation, key=key, minimum=minimum, unset=unset
    )


def size(
    documentation: str, key: str | None = None, minimum: int = 1, follows: str | None = None
) -> Setting:
    """Describe an option in bytes, written as in `32MiB`."""
    return Setting(
        kind=ValueKind.SIZE, documentation=documentation, key=key, minimum=minimum, follows=follows
    )


def choice(documentation: str, choices: type[Enum], key: str | None = None) -> Setting:
    """A choice among the values of an enumeration."""
    return Setting(kind=ValueKind.CHOICE, documentation=documentation, choices=choices, key=key)


def of_kind(kind: ValueKind, documentation: str, choices: type[Enum] | None = None) -> Setting:
    """Describe an option of any kind that needs no bounds."""
    return Setting(kind=kind, documentation=documentation, choices=choices)


def table(documentation: str) -> Table:
    """A nested table."""
    return Table(documentation=documentation)


def prefixed(documentation: str) -> Table:
    """A nested class whose keys in a file have the field's name as their prefix."""
    return Table(documentation=documentation, prefix=True)


def reloaded(about: About) -> About:
    """Mark an option as reloadable: a running node applies a new value without a restart.

    Code that reads the option MUST take it from `node.reloading.live_settings`.
    """
    return replace(about, is_reloaded=True)


@cache
def entries(options: type[Any]) -> tuple[OptionField, ...]:
    """The described fields of an option class, in order; every field must be described."""
    hints = get_type_hints(options, include_extras=True)
    return tuple(_entry(item.name, hints[item.name]) for item in fields(options))


def _entry(name: str, hint: Any) -> OptionField:
    found = [about for about in hint.__metadata__ if isinstance(about, (Setting, Table))]
    assert len(found) == 1, f"option {name} needs exactly one description"
    about = found[0]
    if isinstance(about, Table):
        return OptionField(name, name.replace("_", "-"), about, False)
    optional = type(None) in get_args(hint.__origin__)
    return OptionField(name, about.key or _key(name, about.kind), about, optional, hint.__origin__)


def _key(name: str, kind: ValueKind) -> str:
    return name.removesuffix(_UNIT_SUFFIX.get(kind, "")).replace("_", "-")


def walk(options: object, path: tuple[str, ...] = ()) -> Iterator[tuple[str, Setting, Any]]:
    """Every value below `options` with its dotted key."""
    assert is_dataclass(options) and not isinstance(options, type)
    for entry in entries(type(options)):
        value = getattr(options, entry.name)
        if isinstance(entry.about, Table):
            yield from walk(value, (*path, entry.key + ("-" if entry.about.prefix else ".")))
        else:
            yield "".join((*path, entry.key)), entry.about, value


def mapped(
    options: Options, change: Callable[[str, OptionField, Any], Any], path: tuple[str, ...] = ()
) -> Options:
    """The same options, each value replaced by `change(dotted key, entry, value)`."""
    changes: dict[str, Any] = {}
    for entry in entries(type(options)):
        value = getattr(options, entry.name)
        if isinstance(entry.about, Table):
            between = "-" if entry.about.prefix else "."
            changes[entry.name] = mapped(value, change, (*path, entry.key + between))
        else:
            changes[entry.name] = change("".join((*path, entry.key)), entry, value)
    return replace(cast(Any, options), **changes)


def secrets(options: object, path: tuple[str, ...] = ()) -> Iterator[str]:
    """Dotted keys of secret values, which are never shown: those that `repr` leaves out."""
    assert is_dataclass(options) and not isinstance(options, type)
    hidden = {item.name for item in fields(options) if not item.repr}
    for entry in entries(type(options)):
        if isinstance(entry.about, Table):
            between = "-" if entry.about.prefix else "."
            yield from secrets(getattr(options, entry.name), (*path, entry.key + between))
        elif entry.name in hidden:
            yield "".join((*path, entry.key))


def reloaded_keys(options: object, prefix: str = "", *, are_all: bool = False) -> Iterator[str]:
    """The dotted keys of the options that a running node reloads without a restart."""
    for entry in entries(type(options)):
        is_reloaded = are_all or entry.about.is_reloaded
        if isinstance(entry.about, Table):
            inner = prefix + entry.key + ("-" if entry.about.prefix else ".")
            yield from reloaded_keys(getattr(options, entry.name), inner, are_all=is_reloaded)
        elif is_reloaded:
            yield prefix + entry.key


_CREDENTIALS = re.compile(r"(?<=://)[^/]*(?=@)|(?<=\?).+")


def without_secrets(options: Options) -> Options:
    """The options for people to read. Secrets, and the credentials in addresses, are `HIDDEN`."""
    hidden = set(secrets(options))

    def shown(key: str, entry: OptionField, value: Any) -> Any:
        is_address = isinstance(entry.about, Setting) and entry.about.kind is ValueKind.URL
        if key in hidden and value and (not is_address or "@" in value):
            return HIDDEN
        if isinstance(value, tuple):
            return tuple(shown(key, entry, item) for item in cast("tuple[object, ...]", value))
        is_url = isinstance(value, str) and "://" in value
        return _CREDENTIALS.sub(HIDDEN, value) if is_url else value

    return mapped(options, shown)

"""The one table of the durations that users can set for a handler or a service.

    manifest of an SDK ─┐                    ┌─▶ views of the admin API
    PATCH /services/…  ─┴─▶ the registry ────┴─▶ `Schema.handler`: what applies to a call

A field `abort_timeout_ms` of `Durations` is `abort_timeout` in these documents, each with its own
encoding. They get the field from `with_durations`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, fields
from typing import Any, Final, Generic, TypeVar, cast

import msgspec

_Ms = TypeVar("_Ms", bound=int | None, covariant=True)
_Shape = TypeVar("_Shape", bound=msgspec.Struct)
_UNSET: Final[Any] = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Durations(Generic[_Ms]):
    """The durations that users can set.

    `HandlerDefaults` has the default of each, from an option of the node.
    """

    idempotency_retention_ms: _Ms = _UNSET
    workflow_completion_retention_ms: _Ms = _UNSET
    journal_retention_ms: _Ms = _UNSET
    inactivity_timeout_ms: _Ms = _UNSET
    abort_timeout_ms: _Ms = _UNSET


_FIELDS: Final = tuple(field.name for field in fields(Durations))
NAMES: Final = tuple(field.removesuffix("_ms") for field in _FIELDS)
COMMON_NAMES: Final = tuple(name for name in NAMES if name != "workflow_completion_retention")
"""The names of the durations that each handler has."""


def with_durations(
    encoding: Any, names: Iterable[str] = NAMES, *, are_required: bool = False
) -> Callable[[type[_Shape]], type[_Shape]]:
    """A class decorator that adds one field of type `encoding` per duration to a JSON struct."""
    added = [(name, encoding) if are_required else (name, encoding | None, None) for name in names]

    def extend(shape: type[_Shape]) -> type[_Shape]:
        about = {"__doc__": shape.__doc__, "__module__": shape.__module__}
        new = msgspec.defstruct(
            shape.__name__, added, bases=(shape,), namespace=about, kw_only=True
        )
        return cast("type[_Shape]", new)

    return extend


def read_durations(read_ms: Callable[[str], int | None]) -> dict[str, Any]:
    """The keyword arguments for `Durations`, each read by its name with `read_ms`."""
    return {f"{name}_ms": read_ms(name) for name in NAMES}


def written_durations(
    durations: Durations[Any], encode: Callable[[Any], object], names: Iterable[str] = NAMES
) -> dict[str, Any]:
    """Encode the durations by name, as keyword arguments for a `with_durations` struct."""
    return {name: encode(getattr(durations, f"{name}_ms")) for name in names}


def first_durations(*levels: Durations[Any]) -> dict[str, Any]:
    """The keyword arguments for `Durations`, each from the first of the `levels` that sets it."""
    found: dict[str, Any] = dict.fromkeys(_FIELDS)
    for level in reversed(levels):
        for field in _FIELDS:
            if (duration_ms := getattr(level, field)) is not None:
                found[field] = duration_ms
    return found

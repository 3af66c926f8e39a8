"""Keeps the fields of a newer release in an object that this release changes.

    stored   {"version": 7, "quota": 9, "nodes": [[1, {"name": "a", "zone": 3}]]}
    known    {"version": 7,             "nodes": [[1, {"name": "a"}]]}
    edited   {"version": 8,             "nodes": [[1, {"name": "a"}], [2, {"name": "b"}]]}
    result   {"version": 8, "quota": 9, "nodes": [[1, {"name": "a", "zone": 3}], [2, …]]}

`known` is the part of `stored` that this release reads; all other fields are unknown. An unknown
field stays as long as the part that contains it. Parts are identified by their ids and not by their
position: nodes come and go, and the next replica set becomes the current one.

Called by `storage_codec.encode_changed`.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import Any, Final, cast

NAMES: Final = ("id", "name", "node_id", "kind", "index", "version")
"""The fields that identify a part. Parts that differ in one of them are different parts."""


def keep_unknown(stored: Any, known: Any, edited: Any) -> Any:
    """Add the fields that `stored` has beyond `known` to `edited`. All are plain JSON values."""
    if stored == known:
        return edited
    if edited == known:
        return stored
    match stored, known, edited:
        case dict(), dict(), dict():
            return _fields(
                cast("dict[str, Any]", stored),
                cast("dict[str, Any]", known),
                cast("dict[str, Any]", edited),
            )
        case list(), list(), list():
            return _items(
                cast("list[Any]", stored), cast("list[Any]", known), cast("list[Any]", edited)
            )
        case _:
            return edited


def _fields(
    stored: dict[str, Any], known: dict[str, Any], edited: dict[str, Any]
) -> dict[str, Any]:
    positions = _positions(known.items())
    result: dict[str, Any] = {}
    for field, value in edited.items():
        name = _name(value)
        former = field if name is None else positions.get(name)
        if former in stored and former in known:
            value = keep_unknown(stored[former], known[former], value)
        result[field] = value
    for field, value in stored.items():
        if field not in known:
            result.setdefault(field, value)
    return result


def _items(stored: list[Any], known: list[Any], edited: list[Any]) -> list[Any]:
    positions = _positions(enumerate(known))
    result: list[Any] = []
    for value in edited:
        former = positions.get(_name(value))
        kept = former is None
        result.append(value if kept else keep_unknown(stored[former], known[former], value))
    return result


def _positions(things: Iterable[tuple[Any, Any]]) -> dict[Hashable, Any]:
    """Map the name of each named part of a JSON value to its position. See `_name`."""
    named = ((_name(thing), position) for position, thing in things)
    return {name: position for name, position in named if name is not None}


def _name(thing: Any) -> Hashable:
    """The name that identifies a part of a JSON value across edits.

    None if the value has no identity of its own, and is only a property of a part.
    """
    match thing:
        case dict():
            fields = cast("dict[str, Any]", thing)
            return tuple(str(fields[name]) for name in NAMES if name in fields) or None
        case [int() | str() as key, dict()]:
            return key, _name(cast("list[Any]", thing)[1])
        case _:
            return None

"""Tells a worker which fields of its dataclass arguments their classes would change.

The worker builds a dataclass anew. `__post_init__` and validators then run again, and a field with
`init=False` gets a new value. So the caller builds a copy in the same way, and sends the fields in
which the copy differs. They travel in a header, so the keys of children do not depend on them.
"""

from __future__ import annotations

import dataclasses
import json
import zlib
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import cache
from inspect import getattr_static, ismemberdescriptor
from typing import Any, ClassVar, Final, Protocol, cast

from restate_node.tasks.converters import MismatchError, Mode, field_converter
from restate_node.tasks.unset_fields import TEXT_BYTES_MAX

_ATOMS: Final = frozenset[type]((str, int, float, bool, type(None)))
_ABSENT: Final = object()


class DataclassInstance(Protocol):
    __dataclass_fields__: ClassVar[dict[str, dataclasses.Field[Any]]]


def encode_changes(arguments: Mapping[str, object], rebuild: Callable[[str], object]) -> str | None:
    """The header for these arguments, if they need one. `rebuild` returns an argument as the worker
    would build it, and may raise TypeError.
    """
    changes: dict[str, dict[str, object]] = {}
    for name, value in arguments.items():
        sent = {path: one for path, one in _records(value, name) if _may_change(type(one))}
        copies = dict(_records(rebuild(name), name)) if sent else {}
        for path, record in sent.items():
            if fields := dict(_differences(record, copies.get(path))):
                changes[path] = fields
    return b64encode(zlib.compress(json.dumps(changes).encode())).decode() if changes else None


def restore_changes(arguments: Mapping[str, object], header: str | None) -> None:
    """Give the decoded arguments the caller's values. Raises TypeError for a wrong header."""
    if header is None:
        return
    try:
        changes = json.loads(zlib.decompressobj().decompress(b64decode(header), TEXT_BYTES_MAX))
        for name, value in arguments.items():
            for path, record in _records(value, name):
                given = changes.get(path, {})
                for field in (one.name for one in dataclasses.fields(record) if one.name in given):
                    decode = field_converter(type(record), field, Mode.DECODE)
                    object.__setattr__(record, field, decode(given[field]))
    except (ValueError, AttributeError, zlib.error):
        raise TypeError("the header with the changed fields of the job cannot be read") from None


def _differences(record: DataclassInstance, copy: object) -> Iterator[tuple[str, object]]:
    """The JSON of the fields that differ. One that JSON lacks, such as a lock, stays behind."""
    for field in dataclasses.fields(record):
        if (sent := _json_of(record, field.name)) is not _ABSENT:
            rebuilt = _json_of(copy, field.name) if type(copy) is type(record) else _ABSENT
            if sent != rebuilt:
                yield field.name, sent


def _json_of(record: object, field: str) -> object:
    with suppress(MismatchError, AttributeError, RecursionError):
        return field_converter(type(record), field, Mode.ENCODE)(getattr(record, field))
    return _ABSENT


@cache
def _may_change(kind: Any) -> bool:
    """Whether the class does more than to store the arguments of a generated `__init__`."""
    fields, code = dataclasses.fields(kind), getattr(kind.__init__, "__code__", None)
    setters = (getattr_static(kind, one.name, None) for one in fields)
    return (
        getattr(code, "co_filename", None) != "<string>"
        or hasattr(kind, "__post_init__")
        or not all(one.init for one in fields)
        or len(fields) < len(kind.__dataclass_fields__)  # It may have an `InitVar`.
        or not (kind.__dataclass_params__.frozen or kind.__setattr__ is object.__setattr__)
        or any(hasattr(one, "__set__") and not ismemberdescriptor(one) for one in setters)
    )


def _records(value: object, path: str) -> Iterator[tuple[str, DataclassInstance]]:
    """The dataclasses within a value, each before those in its fields. `converters` checks sets."""
    if type(value) in _ATOMS:
        return
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        yield path, value
        names = (one.name for one in dataclasses.fields(value) if one.init)
        parts = ((name, getattr(value, name)) for name in names)
    elif isinstance(value, Mapping):
        parts = enumerate(cast("Mapping[object, object]", value).values())
    elif isinstance(value, list | tuple):
        parts = enumerate(cast("list[object]", value))
    else:
        return
    for key, part in parts:
        if type(part) not in _ATOMS:
            yield from _records(part, f"{path}/{key}")

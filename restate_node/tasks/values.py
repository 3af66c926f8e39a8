"""Arguments and results as JSON. The annotations restore the types that JSON lacks.

One walk serves both directions, so a caller refuses each value that a worker would. A value without
an annotation must be plain JSON: nothing could restore its type.
"""

from __future__ import annotations

import dataclasses
import inspect
import json
import math
import typing
from collections import abc
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache, cached_property
from importlib import import_module
from pathlib import Path
from types import NoneType, SimpleNamespace, UnionType
from typing import Any, Final, Literal, Union, get_args, get_origin
from uuid import UUID

ARGUMENTS_BYTES_MAX: Final = 16 * 1024 * 1024
"""Half of what a node accepts by default."""

_SCALARS: Final[dict[type, tuple[Callable[[Any], Any], Callable[[Any], Any]]]] = {
    UUID: (str, UUID),
    Decimal: (str, lambda given: Decimal(str(given))),
    Path: (str, Path),
    datetime: (datetime.isoformat, datetime.fromisoformat),
    date: (date.isoformat, date.fromisoformat),
    time: (time.isoformat, time.fromisoformat),
    timedelta: (timedelta.total_seconds, lambda given: timedelta(seconds=given)),
}
_SETS: Final = (set, frozenset, abc.Set, abc.MutableSet)
_LISTS: Final = (list, tuple, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable)
_MAPPINGS: Final = (dict, abc.Mapping, abc.MutableMapping)
_REST: Final = inspect.Parameter.VAR_POSITIONAL
_NAMED_REST: Final = inspect.Parameter.VAR_KEYWORD


class _MismatchError(TypeError):
    """A value does not fit its annotation."""


class Signature:
    """A function's arguments as one JSON object, by their names. All methods raise TypeError."""

    def __init__(self, function: Callable[..., Any], name: str) -> None:
        self._function = function
        self._name = name
        try:
            self._signature = inspect.signature(function)
        except NameError:  # From Python 3.14 on, an annotation may name what is not defined yet.
            as_text: Any = {"annotation_format": import_module("annotationlib").Format.STRING}
            self._signature = inspect.signature(function, **as_text)

    def encode(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        """Raises ValueError, too, for arguments that are too large."""
        try:
            given = self._signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            raise TypeError(f"{self._name}(): {error}") from None
        rest: dict[str, Any] = given.pop(self._named_rest, {})
        if twice := rest.keys() & (self._signature.parameters.keys() - {self._named_rest}):
            raise TypeError(f"{self._name}(): a keyword has the name of {twice.pop()!r}: rename it")
        named = {name: self._argument(name, one, True) for name, one in (given | rest).items()}
        if len(text := json.dumps(named)) > ARGUMENTS_BYTES_MAX:
            largest = max(named, key=lambda name: len(json.dumps(named[name])))
            raise ValueError(
                f"{self._name}(): the argument {largest} is too large, since all may have "
                f"{ARGUMENTS_BYTES_MAX >> 20} MiB: store it elsewhere, and pass its id"
            )
        return text

    def decode(self, text: str) -> tuple[list[Any], dict[str, Any]]:
        try:
            given: dict[str, Any] = {**json.loads(text or "{}")}
        except (TypeError, ValueError):
            raise TypeError(f"{self._name}() takes a JSON object with its arguments") from None
        kwargs = {name: self._argument(name, one, False) for name, one in given.items()}
        args: list[Any] = []
        for name, parameter in self._signature.parameters.items():
            if parameter.kind is _REST:
                args += kwargs.pop(name, ())
            elif parameter.kind < _REST and name in kwargs:
                args.append(kwargs.pop(name))
            elif parameter.kind is not parameter.POSITIONAL_ONLY:
                break
            elif parameter.default is not parameter.empty:
                args.append(parameter.default)
        try:
            self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{self._name}(): {error}") from None
        return args, kwargs

    def result(self, value: Any, *, encodes: bool) -> Any:
        return _walk(value, self._hints.get("return", Any), f"{self._name}(): the result", encodes)

    @cached_property
    def _named_rest(self) -> str:
        parameters = self._signature.parameters.values()
        return next((one.name for one in parameters if one.kind is _NAMED_REST), "")

    @cached_property
    def _hints(self) -> dict[str, Any]:
        """Resolved at the first use, when the module has defined all its classes."""
        names = getattr(inspect.unwrap(self._function), "__globals__", {})
        given = {name: one.annotation for name, one in self._signature.parameters.items()}
        given["return"] = self._signature.return_annotation
        return {name: _resolved(hint, names) for name, hint in given.items()}

    def _argument(self, name: str, value: Any, encodes: bool) -> Any:
        parameter = self._signature.parameters.get(name)
        hint = self._hints.get(name if parameter else self._named_rest, Any)
        if parameter is not None and parameter.kind is _REST:
            hint = list[hint]
        elif parameter is not None and value is None and parameter.default is None:
            return None
        return _walk(value, hint, f"{self._name}(): the argument {name}", encodes)


def _resolved(hint: Any, names: dict[str, Any]) -> Any:
    """A name that only a type checker imports counts as no annotation."""
    with suppress(NameError, AttributeError, TypeError):
        if hint is not inspect.Parameter.empty:
            return typing.get_type_hints(SimpleNamespace(__annotations__={"": hint}), names)[""]
    return Any


def _walk(value: Any, hint: Any, where: str, encodes: bool) -> Any:
    """To JSON if `encodes`, else from JSON."""
    hint = getattr(hint, "__supertype__", None) or getattr(hint, "__value__", hint)
    kind: Any = get_origin(hint) or hint
    inner = get_args(hint)
    if kind in (Union, UnionType):
        return _one_of(value, inner, where, encodes)
    if kind is Literal:
        restored = _one_of(value, tuple(map(type, inner)), where, encodes)
        if (value if encodes else restored) in inner:
            return restored
    elif kind in (Any, object) or not isinstance(kind, type) or vars(kind).get("_is_protocol"):
        return _plain(value, where)
    elif kind in _LISTS or kind in _SETS:
        if isinstance(value, list | tuple | set | frozenset):
            return _items(value, kind, inner, where, encodes)
    elif kind in _MAPPINGS:
        if isinstance(value, Mapping):
            return _entries(value, inner or (Any, Any), where, encodes)
    else:
        try:
            return _instance(value, kind, where, encodes)
        except _MismatchError:
            raise
        except (TypeError, ValueError, ArithmeticError, AttributeError) as error:
            raise _MismatchError(f"{where} is no {kind.__name__}: {error}") from None
    raise _MismatchError(f"{where} is a {_type_of(value)} that does not fit {hint}")


def _instance(value: Any, kind: Any, where: str, encodes: bool) -> Any:
    if kind in (NoneType, bool, int, float, str):
        wanted: Any = (int, float) if kind is float else kind
        if isinstance(value, wanted):
            return _plain(value, where)
    elif typing.is_typeddict(kind):
        if missing := kind.__required_keys__ - value.keys():
            raise ValueError(f"it lacks {min(missing)!r}")
        return _fields(value, kind, where, encodes)
    elif encodes and not _is_instance(value, kind):
        pass
    elif kind in _SCALARS:
        return _SCALARS[kind][0 if encodes else 1](value)
    elif issubclass(kind, Enum):
        return _plain(value.value, where) if encodes else kind(value)
    elif hasattr(kind, "model_validate_json"):
        text = value.model_dump_json(by_alias=True, round_trip=True) if encodes else None
        restored = kind.model_validate_json(text or json.dumps(value))
        if text is not None and restored != value:
            raise ValueError("its JSON does not restore it, as with a SecretStr")
        return restored if text is None else json.loads(text)
    elif dataclasses.is_dataclass(kind) or hasattr(kind, "_fields"):
        made: Any = kind
        if not encodes:
            return made(**_fields(value, kind, where, encodes))
        names = getattr(kind, "_fields", None) or [
            f.name for f in dataclasses.fields(made) if f.init
        ]
        return _fields({name: getattr(value, name) for name in names}, kind, where, encodes)
    else:
        raise _MismatchError(f"{where} is a {kind.__name__}, which JSON lacks: pass its id or text")
    raise _MismatchError(f"{where} is a {_type_of(value)}, but its annotation is {kind.__name__}")


def _is_instance(value: object, kind: type) -> bool:
    """A subclass would arrive without its further fields, and a datetime without its time."""
    is_exact = kind is date or kind not in _SCALARS
    return type(value) is kind if is_exact else isinstance(value, kind)


def _plain(value: Any, where: str) -> Any:
    if isinstance(value, list | tuple):
        return _items(value, list, (), where, True)
    if isinstance(value, dict):
        return _entries(value, (Any, Any), where, True)
    if isinstance(value, float) and not math.isfinite(value):
        raise _MismatchError(f"{where} is {value}, which JSON lacks")
    if isinstance(value, str | int | float | None):
        return value
    raise _MismatchError(
        f"{where} is a {_type_of(value)}, which JSON lacks: annotate it, or pass its id or text"
    )


def _items(value: Any, kind: Any, inner: tuple[Any, ...], where: str, encodes: bool) -> Any:
    is_record = kind is tuple and inner and inner[-1] is not ...
    hints = inner if is_record else [inner[0] if inner else Any] * len(value)
    if len(hints) != len(value):
        raise _MismatchError(f"{where} has {len(value)} items, and not {len(hints)}")
    pairs = enumerate(zip(value, hints, strict=True))
    items = [_walk(one, hint, f"{where}[{index}]", encodes) for index, (one, hint) in pairs]
    if encodes:  # The order of a set differs between processes, but a child's key must not.
        return sorted(items, key=json.dumps) if isinstance(value, set | frozenset) else items
    made: Any = kind if kind in (tuple, frozenset) else set if kind in _SETS else list
    return made(items)


def _entries(value: Any, inner: tuple[Any, ...], where: str, encodes: bool) -> dict[Any, Any]:
    entries: dict[Any, Any] = {}
    is_number = isinstance(inner[0], type) and issubclass(inner[0], int)
    for key, one in value.items():
        with suppress(ValueError):
            key = json.loads(key) if is_number and not encodes else key
        name = _walk(key, inner[0], f"{where}, the key {key!r},", encodes)
        if encodes and not isinstance(name, str):
            if not is_number:
                raise _MismatchError(f"{where} has the key {key!r}: use text, or dict[int, …]")
            name = json.dumps(name)
        entries[name] = _walk(one, inner[1], f"{where}[{key!r}]", encodes)
    return entries


def _fields(value: Any, kind: Any, where: str, encodes: bool) -> dict[str, Any]:
    hints = _hints_of_class(kind)
    return {
        name: _walk(one, hints.get(name, Any), f"{where}.{name}", encodes)
        for name, one in value.items()
    }


@cache
def _hints_of_class(kind: type) -> dict[str, Any]:
    try:
        return typing.get_type_hints(kind)
    except NameError:
        return {}


def _one_of(value: Any, hints: tuple[Any, ...], where: str, encodes: bool) -> Any:
    """The first alternative that fits. Text and numbers stay so, if that is an alternative."""
    errors: list[_MismatchError] = []
    for hint in sorted(hints, key=lambda hint: hint not in (str, int, float)):
        try:
            result = _walk(value, hint, where, encodes)
        except _MismatchError as error:
            errors.append(error)
            continue
        if encodes and not isinstance(value, str | int | float | None):
            _check_arrival(value, _one_of(result, hints, where, False), where)
        return result
    raise next((one for one in errors if "NoneType" not in str(one)), errors[0])


def _check_arrival(value: Any, arrived: Any, where: str) -> None:
    """The JSON of a union's value may also fit an earlier alternative."""
    sent: Any = value
    if arrived.__class__ is dict and isinstance(value, Mapping):
        pairs = zip(sent.values(), arrived.values(), strict=False)
    elif arrived.__class__ in (list, tuple) and isinstance(value, list | tuple):
        pairs = zip(sent, arrived, strict=False)
    elif isinstance(arrived, str) or isinstance(value, arrived.__class__):
        return
    else:
        raise _MismatchError(f"{where} would arrive as a {_type_of(arrived)}: annotate one type")
    for one, other in pairs:
        _check_arrival(one, other, where)


def _type_of(value: Any) -> str:
    return value.__class__.__name__

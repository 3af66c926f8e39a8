"""Converts values to and from JSON. The annotations restore the types that JSON lacks.

    annotation ─ `converter`, once ─▶ a function ─ for each value ─▶ JSON, or the value again

The same rules serve both directions, so a caller refuses each value that a worker would. Where no
annotation names a type, a tag does: `{"$job-type": ["UUID", "0000…"]}`. Plain JSON gets no tag.

A subclass of `str` or `int`, such as a `StrEnum`, arrives as its base class if the annotation
allows that class. Django's lazy text always arrives as `str`. A fixed offset loses its name, and a
time without a zone loses its `fold`. A field whose default is `None` may be `None`, whatever its
annotation says.
"""

from __future__ import annotations

import dataclasses
import json
import math
import sys
import typing
from base64 import b64decode, b64encode
from collections import abc
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, auto
from functools import cache, partial
from itertools import chain, repeat
from pathlib import Path
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    TypeAlias,
    TypeGuard,
    Union,
    cast,
    get_args,
    get_origin,
)
from uuid import UUID

from restate_node.tasks.details import ATOMS, is_model
from restate_node.tasks.pydantic_values import (
    converters_of_type,
    encode_model,
    is_pydantic_type,
    keywords_of,
)

Converter: TypeAlias = Callable[[Any], object]
"""Converts the values of one annotation, in one direction. Raises MismatchError."""


def _seconds_of(value: timedelta) -> float:
    with suppress(OverflowError):
        if timedelta(seconds=value.total_seconds()) == value:
            return value.total_seconds()
    raise MismatchError("is too long for its microseconds to arrive: round it to seconds")


_SCALARS: Final[dict[type, tuple[Converter, Converter]]] = {
    UUID: (str, UUID),
    Decimal: (str, lambda given: Decimal(str(given))),
    Path: (str, Path),
    datetime: (datetime.isoformat, datetime.fromisoformat),
    date: (date.isoformat, date.fromisoformat),
    time: (time.isoformat, time.fromisoformat),
    timedelta: (_seconds_of, lambda given: timedelta(seconds=given)),
}
"""For each scalar type, its converters to JSON and back."""
TAG: Final = "$job-type"
_TAGGED: Final[dict[type, tuple[Converter, Converter]]] = {
    **_SCALARS,
    bytes: (lambda value: b64encode(value).decode(), b64decode),
    float: (float.__repr__, float),
}
_UNTAGGERS: Final[dict[object, Converter]] = {
    **{kind.__name__: restore for kind, (_, restore) in _TAGGED.items()},
    "dict": lambda pairs: {decode_untyped(key): decode_untyped(value) for key, value in pairs},
}
_AS_IN_JSON: Final = ATOMS - {float}
"""The types whose values JSON holds unchanged."""
_PREFERRED: Final = list[object]((str, int, float))
_SETS: Final = (set, frozenset, abc.Set, abc.MutableSet)
_LISTS: Final = (list, tuple, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable)
_MAPPINGS: Final = (dict, abc.Mapping, abc.MutableMapping)


class Mode(Enum):
    """The direction of a converter: to JSON, or from it."""

    ENCODE = auto()
    DECODE = auto()
    DECODE_KNOWN_FIELDS = auto()
    """Decode as with `DECODE`, but drop the fields that a record's class lacks."""


class MismatchError(TypeError):
    """A value does not fit its annotation. The message is written to follow the value's name."""

    def __init__(self, predicate: str) -> None:
        super().__init__(f" {predicate}")

    def within(self, place: str) -> MismatchError:
        """Prefix the message with the value's place, such as `[3]`, and return this error."""
        self.args = (f"{place}{self}",)
        return self


class UnsupportedTypeError(MismatchError):
    """No value of this annotation can be sent as JSON, such as a database session."""


class _ArrivesAsTextError(MismatchError):
    """The JSON of a value also fits the alternative `str` of its union."""


def converter(hint: object, mode: Mode) -> Converter:
    """The converter for an annotation, in the direction of the mode."""
    hint = getattr(hint, "__supertype__", None) or hint
    if hasattr(hint, "__value__"):  # An alias may refer to itself, so it is resolved when needed.
        resolved = cache(partial(converter, getattr(hint, "__value__", None), mode))
        return lambda value: resolved()(value)
    kind: object = get_origin(hint) or hint
    if kind is Annotated:  # Only within an alias, such as Pydantic's `JsonValue`.
        return converter(get_args(hint)[0], mode)
    if kind is Union or kind is UnionType:
        return _union(get_args(hint), mode)
    if kind is Literal:
        return _literal(hint, mode)
    if not isinstance(kind, type) or kind in (Any, object) or vars(kind).get("_is_protocol"):
        return _untyped(mode)
    if kind in _LISTS or kind in _SETS:
        return _collection(hint, kind, mode)
    if kind in _MAPPINGS:
        return _mapping(hint, mode)
    if kind in _AS_IN_JSON or kind in (float, bytes):
        return _atom(kind, mode)
    return _instance(kind, mode)


# ---------------------------------------------------------------- without an annotation


def encode_untyped(value: object) -> object:
    """The JSON of a value without an annotation. Raises MismatchError."""
    if type(value) in _AS_IN_JSON:
        return value
    if _is_sequence(value):
        return _items(value, repeat(encode_untyped))
    if isinstance(value, (str, int)) or (isinstance(value, float) and math.isfinite(value)):
        return value
    if _is_mapping(value):
        return _encoded_dict(value)
    if _is_lazy_text(value):
        return str(value)
    for kind, (encode, _) in _TAGGED.items():
        if isinstance(value, kind):
            return {TAG: [kind.__name__, encode(value)]}
    raise MismatchError(
        f"is a {_type_of(value)}, which JSON lacks: annotate it, or pass its id or text"
    )


def decode_untyped(given: object) -> object:
    """Undo `encode_untyped`. Raises MismatchError."""
    if type(given) in _AS_IN_JSON:
        return given
    if _is_sequence(given):
        return [decode_untyped(item) for item in given]
    if not _is_mapping(given):
        return given
    if (tagged := _tag_of(given)) is None:
        return {key: decode_untyped(value) for key, value in given.items()}
    try:
        name, content = tagged
        return _UNTAGGERS[name](content)
    except (LookupError, TypeError, ValueError, ArithmeticError):
        raise MismatchError(f"has a {TAG} that cannot be read") from None


def _untyped(mode: Mode) -> Converter:
    return encode_untyped if mode is Mode.ENCODE else decode_untyped


def _encoded_dict(value: Mapping[object, object]) -> object:
    """Encode a dictionary, as pairs if a key is no string or it looks like a tagged value."""
    entries = _entries(value, _scalar_key, encode_untyped)
    if _tag_of(entries) is None and all(isinstance(key, str) for key in entries):
        return entries
    return {TAG: ["dict", [[encode_untyped(key), item] for key, item in entries.items()]]}


def _scalar_key(key: object) -> object:
    if _is_sequence(key):
        raise MismatchError("would arrive as a list: use text")
    return key


def _tag_of(given: object) -> Sequence[object] | None:
    """The name and the content of a tagged value."""
    content = given.get(TAG) if _is_mapping(given) and len(given) == 1 else None
    return content if _is_sequence(content) else None


# ---------------------------------------------------------------- classes


def _atom(kind: type[object], mode: Mode) -> Converter:
    accepted = (int, float) if kind is float else kind

    def convert(value: object) -> object:
        plain = value if mode is Mode.ENCODE else decode_untyped(value)
        if not (isinstance(plain, accepted) or (kind is str and _is_lazy_text(plain))):
            raise _contradiction(plain, kind)
        return encode_untyped(plain) if mode is Mode.ENCODE else plain

    return convert


def _instance(kind: type[object], mode: Mode) -> Converter:
    """The converter for a class. It turns the errors of the class's own code into mismatches."""
    convert = _converter_of_class(kind, mode)
    if convert is None:
        return partial(_refuse, kind)
    checks_class = mode is Mode.ENCODE and not (typing.is_typeddict(kind) or is_pydantic_type(kind))

    def checked(value: object) -> object:
        if checks_class and not _is_instance(value, kind):
            raise _contradiction(value, kind)
        if (
            mode is not Mode.ENCODE
            and _tag_of(value)
            and _is_instance(sent := decode_untyped(value), kind)
        ):
            return sent  # The release of its caller had no annotation yet.
        try:
            return convert(value)
        except MismatchError:
            raise
        except (TypeError, ValueError, ArithmeticError, AttributeError) as error:
            raise MismatchError(f"is no {kind.__name__}: {error}") from None

    return checked


def _converter_of_class(kind: type[object], mode: Mode) -> Converter | None:
    if is_pydantic_type(kind):
        return converters_of_type(kind)[0 if mode is Mode.ENCODE else 1]
    if kind in _SCALARS:
        return _SCALARS[kind][0 if mode is Mode.ENCODE else 1]
    if typing.is_typeddict(kind):
        return partial(_typed_dict, kind, mode)
    if issubclass(kind, Enum):
        return partial(_enum_member, kind, mode)
    if is_model(kind):
        restore = cast(Any, kind).model_validate_json
        return encode_model if mode is Mode.ENCODE else lambda given: restore(json.dumps(given))
    if (names := _field_names(kind)) is None:
        return None
    if mode is Mode.ENCODE:
        return lambda value: _fields({name: getattr(value, name) for name in names}, kind, mode)
    if mode is Mode.DECODE:
        return partial(_record, kind, mode)
    return lambda given: _record(kind, mode, {name: given[name] for name in given.keys() & names})


def _record(kind: type[object], mode: Mode, given: Mapping[str, object]) -> object:
    """Convert a dataclass or a named tuple."""
    return kind(**keywords_of(kind, _fields(given, kind, mode)))


def derive_again(record: Any) -> None:
    """Run a dataclass's constructor again, if the record has more than its arguments.

    The constructor has first seen each datetime without its zone. The arguments stay as they are.
    """
    kind = cast(object, record).__class__
    fields = {name: getattr(record, name) for name in _field_names(kind) or ()}
    attributes = {*getattr(record, "__dict__", ()), *record.__dataclass_fields__}
    if attributes - fields.keys():
        record.__init__(**keywords_of(kind, dict(fields)))
        for name, value in fields.items():
            object.__setattr__(record, name, value)


def _refuse(kind: type[object], _value: object) -> object:
    raise UnsupportedTypeError(
        f"is annotated as a {kind.__name__}, which JSON lacks: pass its id or text"
    )


def _enum_member(kind: type[Enum], mode: Mode, value: object) -> object:
    return encode_untyped(kind(value).value) if mode is Mode.ENCODE else kind(decode_untyped(value))


def _is_instance(value: object, kind: type[object]) -> bool:
    """Whether the value can be sent as this class.

    Most classes must match exactly: a subclass would arrive without its further fields, and a
    datetime without its time.
    """
    is_exact = kind is date or kind not in _SCALARS
    return type(value) is kind if is_exact else isinstance(value, kind)


def _typed_dict(kind: type[object], mode: Mode, value: Mapping[str, object]) -> object:
    if missing := vars(kind)["__required_keys__"] - value.keys():
        raise ValueError(f"it lacks {min(missing)!r}")
    return _fields(value, kind, mode)


def _field_names(kind: type[object]) -> Sequence[str] | None:
    """The arguments that build a dataclass or a named tuple. None for any other class."""
    names = getattr(kind, "_fields", None)
    if dataclasses.is_dataclass(kind):
        names = [field.name for field in dataclasses.fields(kind) if field.init]
    return names


def _fields(values: Mapping[str, object], kind: type[object], mode: Mode) -> dict[str, object]:
    fields = dict[str, object]()
    for name, value in values.items():
        try:
            fields[name] = field_converter(kind, name, mode)(value)
        except MismatchError as error:
            raise error.within(f".{name}") from None
    return fields


def field_converter(kind: type[object], name: str, mode: Mode) -> Converter:
    """The converter for one field of a record."""
    return _field_converters(kind, mode).get(name) or _untyped(mode)


@cache
def _field_converters(kind: type[object], mode: Mode) -> dict[str, Converter]:
    """The converter of each field of a record. Call it only for the first value, because the fields
    may refer to the record's own class.
    """
    try:
        hints = typing.get_type_hints(kind)
    except NameError:
        return {}
    converters = {name: converter(hint, mode) for name, hint in hints.items()}
    for name in converters.keys() & _none_by_default(kind):
        converters[name] = partial(_unless_none, converters[name])
    return converters


def _none_by_default(kind: type[object]) -> set[str]:
    """The fields that may be None whatever their annotation says, because None is their default."""
    defaults: dict[str, object] = getattr(kind, "_field_defaults", {})
    if dataclasses.is_dataclass(kind):
        fields = dataclasses.fields(kind)
        defaults = {one.name: getattr(one.default, "default", one.default) for one in fields}
    return {name for name, default in defaults.items() if default is None}


def _unless_none(convert: Converter, value: object) -> object:
    return None if value is None else convert(value)


# ---------------------------------------------------------------- containers


def _collection(hint: object, kind: type, mode: Mode) -> Converter:
    inner = get_args(hint)
    converters = [converter(one, mode) for one in inner or (object,)]
    has_fixed_length = kind is tuple and bool(inner) and inner[-1] is not ...
    builders: dict[object, Converter] = {tuple: tuple[object, ...], frozenset: frozenset[object]}
    build = builders.get(kind, set[object] if kind in _SETS else list[object])

    def convert(value: object) -> object:
        if not (_is_sequence(value) or _is_set(value)):
            raise _misfit(value, hint)
        if has_fixed_length and len(value) != len(inner):
            raise MismatchError(f"has {len(value)} items, and not {len(inner)}")
        items = _items(value, converters if has_fixed_length else repeat(converters[0]))
        if mode is not Mode.ENCODE:
            return build(items)
        if not _is_set(value):
            return items
        if any(map(dataclasses.is_dataclass, value)):  # No path leads to these: `changed_fields`.
            decode = converter(inner[0], Mode.DECODE)
            if any(converters[0](decode(item)) != item for item in items):
                raise MismatchError("has a dataclass that would change a field: use a list")
        # The order of a set differs between processes, but a child's key must not.
        return sorted(items, key=json.dumps)

    return convert


def _items(values: Iterable[object], converters: Iterable[Converter]) -> list[object]:
    items: list[object] = []
    try:
        for value, convert in zip(values, converters, strict=False):
            items.append(convert(value))
    except MismatchError as error:
        raise error.within(f"[{len(items)}]") from None
    return items


def _mapping(hint: object, mode: Mode) -> Converter:
    of_keys, of_values = get_args(hint) or (object, object)
    convert_key, convert_value = (converter(one, mode) for one in (of_keys, of_values))
    convert_tagged_key = convert_key
    is_untyped = convert_key is convert_value is _untyped(mode)
    if isinstance(of_keys, type) and issubclass(of_keys, int):
        convert_key = partial(_number_key, convert_key, mode)
    elif mode is Mode.ENCODE:
        convert_key = partial(_text_key, convert_key)

    def convert(value: object) -> object:
        if not _is_mapping(value):
            raise _misfit(value, hint)
        if not is_untyped:
            if mode is not Mode.ENCODE and _tag_of(value) and not _accepts(convert_key, TAG):
                # The release of its caller had no annotation yet.
                return _tagged_entries(value, hint, convert_tagged_key, convert_value)
            return _entries(value, convert_key, convert_value)
        if not _is_mapping(result := convert_value(value)):
            raise _misfit(result, hint)
        return result

    return convert


def _accepts(convert: Converter, value: object) -> bool:
    with suppress(MismatchError):
        convert(value)
        return True
    return False


def _tagged_entries(
    given: object, hint: object, decode_key: Converter, decode_value: Converter
) -> dict[object, object]:
    """Decode a dictionary that `_encoded_dict` wrote as pairs, by its annotation."""
    if not _is_mapping(sent := decode_untyped(given)):
        raise _misfit(sent, hint)
    return _entries(
        sent,
        lambda key: decode_key(encode_untyped(key)),
        lambda item: decode_value(encode_untyped(item)),
    )


def _text_key(convert: Converter, key: object) -> str:
    if not isinstance(name := convert(key), str):
        raise MismatchError("is no text: use text, or dict[int, …]")
    return name


def _number_key(convert: Converter, mode: Mode, key: object) -> object:
    """Convert a number that is the key of a dictionary. In JSON, each key is text."""
    if mode is Mode.ENCODE:
        return json.dumps(convert(key))
    with suppress(ValueError):
        key = json.loads(str(key))
    return convert(key)


def _entries(
    values: Mapping[object, object], convert_key: Converter, convert_value: Converter
) -> dict[object, object]:
    entries: dict[object, object] = {}
    for key, value in values.items():
        try:
            name = convert_key(key)
        except MismatchError as error:
            raise error.within(f", the key {key!r},") from None
        try:
            entries[name] = convert_value(value)
        except MismatchError as error:
            raise error.within(f"[{key!r}]") from None
    return entries


# ---------------------------------------------------------------- alternatives


def _union(hints: Sequence[object], mode: Mode) -> Converter:
    """The converter for a union.

    It uses the first alternative that fits, but text and numbers keep their type if that is an
    alternative.
    """
    if mode is Mode.DECODE_KNOWN_FIELDS and sum(hint is not NoneType for hint in hints) > 1:
        mode = Mode.DECODE  # Only their fields tell records apart.
    ordered = sorted(hints, key=lambda hint: hint not in _PREFERRED)
    converters = [converter(hint, mode) for hint in ordered]
    preferred = [hint for hint in hints if hint in _PREFERRED]
    decode = _union(hints, Mode.DECODE) if mode is Mode.ENCODE else None

    def convert(value: object) -> object:
        errors: list[MismatchError] = []
        for alternative in converters:
            try:
                result = alternative(value)
            except MismatchError as error:
                errors.append(error)
                continue
            if decode is not None and not (value is None or type(value) in preferred):
                return _unambiguous(value, result, decode)
            return result
        raise next((one for one in errors if "NoneType" not in str(one)), errors[0])

    return convert


def _unambiguous(value: object, encoded: object, decode: Converter) -> object:
    """The JSON of a union's value: `encoded`, or one with tags if that would arrive as text."""
    try:
        _check_arrival(value, decode(encoded))
    except _ArrivesAsTextError as error:
        try:
            _check_arrival(value, decode(encoded := encode_untyped(value)))
        except MismatchError:
            raise error from None
    return encoded


def _check_arrival(sent: object, arrived: object) -> None:
    """Raise MismatchError if a union's value would be decoded as another type than was sent.

    That happens if its JSON also fits an earlier alternative of the union.
    """
    kind = type(arrived)
    if _is_mapping(arrived) and _is_mapping(sent):
        pairs = zip(chain(*sent.items()), chain(*arrived.items()), strict=False)
    elif kind in (list, tuple) and _is_sequence(arrived) and _is_sequence(sent):
        pairs = zip(sent, arrived, strict=False)
    elif _is_set(arrived) and _is_set(sent):
        if arrived != sent:
            raise MismatchError("has items that would arrive changed: annotate one type")
        return
    elif isinstance(sent, arrived.__class__) or _is_lazy_text(sent):
        return
    else:
        error = _ArrivesAsTextError if kind is str else MismatchError
        raise error(f"would arrive as a {_type_of(arrived)}: annotate one type")
    for one, other in pairs:
        _check_arrival(one, other)


def _literal(hint: object, mode: Mode) -> Converter:
    allowed: tuple[object, ...] = get_args(hint)
    convert_any = _union([type(one) for one in allowed], mode)

    def convert(value: object) -> object:
        result = convert_any(value)
        if (value if mode is Mode.ENCODE else result) not in allowed:
            raise _misfit(value, hint)
        return result

    return convert


# ---------------------------------------------------------------- kinds of values


def _is_sequence(value: object) -> TypeGuard[Sequence[object]]:
    return isinstance(value, (list, tuple))


def _is_set(value: object) -> TypeGuard[Collection[object]]:
    return isinstance(value, (set, frozenset))


def _is_mapping(value: object) -> TypeGuard[Mapping[object, object]]:
    return isinstance(value, (dict, Mapping))


def _is_lazy_text(value: object) -> bool:
    """Whether the value is lazy text, such as the result of Django's `gettext_lazy`."""
    return isinstance(value, getattr(sys.modules.get("django.utils.functional"), "Promise", ()))


def _contradiction(value: object, kind: type[object]) -> MismatchError:
    return MismatchError(f"is a {_type_of(value)}, but its annotation is {kind.__name__}")


def _misfit(value: object, hint: object) -> MismatchError:
    return MismatchError(f"is a {_type_of(value)} that does not fit {hint}")


def _type_of(value: object) -> str:
    return value.__class__.__name__

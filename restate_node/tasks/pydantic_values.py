"""Converts the values that Pydantic validates. Each is refused unless its JSON restores it."""

from __future__ import annotations

import dataclasses
import json
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from typing import Any, cast

from restate_node.tasks.details import ATOMS, is_model
from restate_node.tasks.time_zones import is_restored


def is_pydantic_type(kind: type[object]) -> bool:
    """Whether this is a type such as `EmailStr`, whose values need not be its instances."""
    is_pydantic = kind.__module__.startswith(("pydantic.", "pydantic_extra_types."))
    return is_pydantic and hasattr(kind, "__get_pydantic_core_schema__") and not is_model(kind)


def converters_of_type(kind: type[object]) -> tuple[Callable[[Any], object], ...]:
    """The converters of such a type, to JSON and back."""
    adapter = import_module("pydantic").TypeAdapter(kind)

    def decode(given: object) -> object:
        restored = adapter.validate_json(json.dumps(given))
        return given if type(restored) is str else restored  # A direct call normalizes no text.

    def encode(value: object) -> object:
        given = adapter.dump_python(value, mode="json", warnings=False)
        if not is_restored(decode(given), value):
            raise ValueError("its JSON does not restore it")
        return given

    return encode, decode


def encode_model(model: Any) -> object:
    """The JSON of a model. Raises ValueError."""
    text = model.model_dump_json(by_alias=True, round_trip=True)
    given = json.loads(text)
    if "[" in text and _sort_sets(model, given):
        text = json.dumps(given)
    try:
        restored = model.model_validate_json(text)
    except ValueError as refusal:  # With `name: str = None`, only an absent field may be None.
        for error in cast("Any", refusal).errors():
            _drop_null(given, error["loc"])
        restored = model.model_validate_json(json.dumps(given))
    if not is_restored(restored, model):
        raise ValueError("its JSON does not restore it, as with a SecretStr")
    return given


def keywords_of(kind: type[object], fields: dict[str, object]) -> dict[str, object]:
    """The arguments that build a record with these fields.

    A Pydantic dataclass needs care: it ignores the name of a field that has an alias, and refuses a
    None that only the field's default allows.
    """
    declared = getattr(kind, "__pydantic_fields__", {})
    for name in declared.keys() & fields.keys():
        value, alias = fields.pop(name), declared[name].validation_alias or declared[name].alias
        if value is not None or declared[name].default is not None:
            by_alias = getattr(kind, "__pydantic_config__", {}).get("validate_by_alias", True)
            choices = getattr(alias, "choices", [alias]) if by_alias else ()
            fields[next((one for one in choices if isinstance(one, str)), name)] = value
    return fields


def _sort_sets(value: Any, given: Any) -> bool:
    """Sort each list in `given` that is the JSON of a set in `value`. Returns whether there is one.

    The order of a set differs between processes, but a child's key must not.
    """
    if getattr(value, "__pydantic_root_model__", False):
        return _sort_sets(value.root, given)
    found = [_sort_sets(*pair) for pair in _parts(value, given) if type(pair[1]) not in ATOMS]
    if is_set := isinstance(value, set | frozenset) and type(given) is list:
        cast("list[object]", given).sort(key=json.dumps)
    return is_set or any(found)


def _parts(value: Any, given: Any) -> Iterable[tuple[object, object]]:
    """Each part of a value, with its JSON. A serializer may have given the JSON another shape."""
    kind, shape = cast(object, value).__class__, cast(object, given).__class__
    if shape is list and issubclass(kind, list | tuple | deque | set | frozenset):
        return zip(value, given, strict=False)
    if shape is not dict:
        return ()
    if issubclass(kind, Mapping):
        return zip(value.values(), given.values(), strict=False)
    fields: dict[str, object]
    declared: dict[str, object]
    if is_model(kind):
        fields, declared = (
            {**cast("dict[str, object]", value.__dict__)},
            cast(Any, kind).model_fields,
        )
        fields.update(value.model_extra or ())
    elif dataclasses.is_dataclass(kind):
        fields = {one.name: getattr(value, one.name, None) for one in dataclasses.fields(kind)}
        declared = getattr(kind, "__pydantic_fields__", {})
    else:
        return ()
    keys: Iterable[str] = (
        getattr(declared.get(name), "serialization_alias", None) or name for name in fields
    )
    return zip(fields.values(), map(cast("dict[str, object]", given).get, keys), strict=True)


def _drop_null(given: Any, place: Sequence[str | int]) -> None:
    """Remove the field at the place of a validation error, if that field is null."""
    for step in place:
        with suppress(LookupError, TypeError):  # The step names an alternative of a union.
            if given[step] is None and isinstance(step, str):
                del given[step]
                return
            given = given[step]

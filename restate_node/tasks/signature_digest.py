"""A digest of a task's parameters, by which a worker detects that the caller's signature differs.

It covers the annotations, with the fields of records and the members of enums. It omits what may
differ between the processes of one release: names of modules, addresses, and values of defaults.
"""

from __future__ import annotations

import dataclasses
import hashlib
import inspect
import re
from collections.abc import Mapping
from contextlib import suppress
from enum import Enum
from types import UnionType
from typing import Any, Final, Literal, Union, cast, get_args, get_origin, get_type_hints

from restate_node.tasks.details import is_model

_OF_PROCESS: Final = re.compile(r" at 0x[0-9a-f]+")
_UNORDERED: Final = list[object]((Union, UnionType, Literal))
"""The annotations whose arguments have no stable order: it depends on the caches of `typing`."""


def signature_digest(signature: inspect.Signature, hints: Mapping[str, object]) -> str:
    """A digest of a function's parameters and their annotations.

    `hints` maps each parameter's name to its resolved annotation.
    """
    definitions: dict[int, str] = {}
    parameters = [
        (
            name,
            one.kind.name,
            one.default is one.empty,
            one.default is None,
            _text(hints.get(name), definitions),
        )
        for name, one in signature.parameters.items()
    ]
    text = _OF_PROCESS.sub("", ascii((parameters, sorted(definitions.values()))))
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def _text(hint: object, definitions: dict[int, str]) -> str:
    """Render an annotation as text, and add each class and alias in it to `definitions`, by id."""
    origin: object = get_origin(hint)
    if origin is not None:
        inner = [_text(one, definitions) for one in get_args(hint)]
        if origin in _UNORDERED:
            return "|".join(sorted(inner))
        return f"{_text(origin, definitions)}[{','.join(inner)}]"
    if (name := getattr(hint, "__name__", None)) is None:
        return repr(hint)
    if id(hint) not in definitions:
        definitions[id(hint)] = name  # A definition may refer to itself.
        definitions[id(hint)] += repr([_text(one, definitions) for one in _parts(hint)])
    return name


def _parts(hint: object) -> list[object]:
    """The annotations, names and constraints that decide which values a class or an alias takes."""
    parts: list[object] = []
    with suppress(Exception):  # An annotation is a user's code, and may not resolve at run time.
        if not inspect.isclass(hint):
            return [getattr(hint, "__supertype__", None), getattr(hint, "__value__", None)]
        if issubclass(hint, Enum):
            return [member.value for member in hint]
        if is_model(hint):
            parts.append(getattr(hint, "model_config", {}).get("extra"))
            for name, one in cast(Any, hint).model_fields.items():
                parts += name, one.annotation, one.alias, one.is_required(), *one.metadata
            return parts
        parts += sorted(getattr(hint, "__required_keys__", ()))
        parts += getattr(hint, "_fields", ())
        if dataclasses.is_dataclass(hint):
            parts += (field.name for field in dataclasses.fields(hint))
        for named in get_type_hints(hint).items():
            parts += named
    return parts

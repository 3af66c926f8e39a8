"""Tells a worker which fields of its Pydantic arguments the caller has left unset.

A model's JSON has all its fields, so that the job sees the caller's defaults. Without this
information, `exclude_unset` would leave out none of them, and a partial update would overwrite a
whole row. It travels in a header, so the arguments and the keys of children do not depend on it.
"""

from __future__ import annotations

import dataclasses
import json
import sys
import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Final, cast

from restate_node.tasks.job_log import warn_once

if TYPE_CHECKING:
    from pydantic import BaseModel

HEADER_BYTES_MAX: Final = 8 * 1024
"""A node reads only a job's first 16 KiB of headers. This is enough for thousands of models."""
_ATOMS: Final = frozenset[type]((str, int, float, bool, type(None)))


def encode_unset(arguments: Mapping[str, object], task: str) -> str | None:
    """The header for these arguments. None if all fields are set, or if it would be too large."""
    unset = {
        path: [sorted(type(one).model_fields.keys() - one.model_fields_set) for one in models]
        for path, models in _models_by_path(arguments).items()
    }
    if not any(map(any, unset.values())):
        return None
    if len(header := b64encode(zlib.compress(json.dumps(unset).encode()))) > HEADER_BYTES_MAX:
        warn_once(f"{task}() gets too many models for exclude_unset: all fields count as set")
        return None
    return header.decode()


def restore_unset(arguments: Mapping[str, object], header: str | None) -> None:
    """Mark the fields of the decoded arguments as unset. Raises TypeError for a wrong header."""
    if header is None:
        return
    try:
        unset = json.loads(zlib.decompress(b64decode(header[:HEADER_BYTES_MAX])))
        for path, models in _models_by_path(arguments).items():
            for model, names in zip(models, unset.get(path, ()), strict=False):
                model.model_fields_set.difference_update(names)
    except (ValueError, AttributeError, zlib.error):
        raise TypeError("the header with the unset fields of the job cannot be read") from None


def _models_by_path(arguments: Mapping[str, object]) -> dict[str, list[BaseModel]]:
    """The models within the arguments, in order. A path has the names of the parameter and of the
    fields that lead to a model, so a field that only one release has shifts no other model.
    """
    found: dict[str, list[BaseModel]] = {}

    def visit(path: str, values: Iterable[object]) -> None:
        for value in values:
            if type(value) in _ATOMS:
                continue
            if isinstance(value, list | tuple):
                visit(path, cast("Iterable[object]", value))
            elif isinstance(value, Mapping):
                visit(path, cast("Mapping[object, object]", value).values())
            elif dataclasses.is_dataclass(value):
                visit_fields(path, value, (at.name for at in dataclasses.fields(value) if at.init))
            elif hasattr(type(value), "model_fields_set"):
                found.setdefault(path, []).append(model := cast("BaseModel", value))
                visit_fields(path, model, type(model).model_fields)

    def visit_fields(path: str, record: object, names: Iterable[str]) -> None:
        for name in names:
            visit(f"{path}.{name}", [getattr(record, name, None)])

    if "pydantic" in sys.modules:
        for name, argument in arguments.items():
            visit(name, [argument])
    return found

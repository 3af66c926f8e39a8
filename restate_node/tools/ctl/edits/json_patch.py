"""JSON patches (RFC 6902) on plain values: add, remove, replace, move, copy, test.

A patch is applied whole or not at all: values are never changed in place.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from copy import deepcopy
from typing import Any, TypeAlias, cast

OPERATIONS_MAX = 10_000
_NEEDED = {
    "add": ("value",),
    "remove": (),
    "replace": ("value",),
    "move": ("from",),
    "copy": ("from",),
    "test": ("value",),
}

Value: TypeAlias = "dict[str, Any] | list[Any] | str | int | float | bool | None"


class PatchError(ValueError):
    """The patch is malformed, or does not fit the value; the message says where."""


def parse_patch(text: str) -> list[dict[str, Any]]:
    """The operations of a patch. Raises PatchError if one is malformed."""
    try:
        found: Any = json.loads(text)
    except ValueError as error:
        raise PatchError(f"the patch is not JSON: {error}") from None
    if not isinstance(found, list):
        raise PatchError('a patch is a list of operations, such as [{"op": "remove", …}]')
    operations = cast("list[Any]", found)
    if len(operations) > OPERATIONS_MAX:
        raise PatchError(f"a patch may have {OPERATIONS_MAX} operations, not {len(operations)}")
    return [_checked(operation) for operation in operations]


def apply_patch(value: Value, operations: Sequence[dict[str, Any]]) -> Value:
    """The value after all operations; PatchError if one does not fit."""
    import jsonpatch  # only this command needs it

    result = deepcopy(value)
    for number, operation in enumerate(operations, start=1):
        step = f"operation {number} ({operation['op']} {operation['path']})"
        # The messages of the library quote the document, which may contain secrets.
        try:
            result = cast(Any, jsonpatch).apply_patch(result, [operation], in_place=True)
        except jsonpatch.JsonPatchTestFailed:
            raise PatchError(f"test failed: {operation['path']} has another value") from None
        except (jsonpatch.JsonPatchException, jsonpatch.JsonPointerException, TypeError):
            raise PatchError(f"{step} has a path that is missing or not allowed") from None
    return result


def _checked(operation: Any) -> dict[str, Any]:
    if not isinstance(operation, dict):
        raise PatchError(f"{operation!r} is not an operation")
    known = cast("dict[str, Any]", operation)
    name = known.get("op")
    if not isinstance(name, str) or name not in _NEEDED:
        raise PatchError(f"op {name!r} is unknown; use one of {', '.join(_NEEDED)}")
    for field in ("path", *_NEEDED[name]):
        if field not in known:
            raise PatchError(f"op {name} needs {field!r}")
    return known

"""Decides from the manifest whether code can read the input of a call that has recorded nothing.

Such a call is never replayed: a handler without steps would do all its work, before its time. So
the JSON Schema of the handler decides. SDKs convert values, such as "1" to 1, and read fields under
aliases. So a schema never proves that an input does not fit.

The old code has accepted the call. So equal schemas need no validation, and a rule that cannot be
tested here passes if the old schema has it, too.

Driven by `roles.admin.replay.replayer`.
"""

from __future__ import annotations

from typing import Any, Final, cast

import msgspec

from restate_node.types.execution.replays import (
    InconclusiveReason,
    Mismatch,
    not_proven,
)
from restate_node.types.execution.schema import Body, InputRules, NoBody
from restate_node.types.texts.decoding import UNDECODABLE

INPUT_BYTES_MAX: Final = 1024 * 1024
NAME_CHARACTERS_MAX: Final = 100
_ANNOTATIONS: Final = frozenset(
    ("title", "description", "default", "examples", "deprecated", "$comment")
)
_WITH_NAMED_SCHEMAS: Final = frozenset(("properties", "$defs", "definitions"))
_WITH_SCHEMAS: Final = frozenset(
    ("items", "prefixItems", "additionalProperties", "anyOf", "oneOf", "allOf")
)
_UNDESCRIBED: Final = {"format": "undescribed"}
"""The schema that replaces `true`, which the Python SDK writes for a type that it cannot
describe."""
_NO_SCHEMA: Final = not_proven(
    InconclusiveReason.INPUT, "the handler declares no schema for the stored input"
)
_MAY_REJECT: Final = not_proven(
    InconclusiveReason.INPUT, "the schema of the handler may reject the stored input"
)


def input_mismatch(
    value: bytes, new: InputRules, old: InputRules | None, *, is_replaced: bool = False
) -> Mismatch | None:
    """Check whether new code can read an invocation's input. Returns None if it can.

    The check may take long, so call it in a thread.

    `old` are the registered input rules of the code that accepted the call. If that code
    `is_replaced` at its address, `old` may already be the new rules. Equal rules then do not excuse
    an invalid value.
    """
    if not _bodies(new) or (not value and NoBody() in new.rules):
        return None
    try:
        schema = _schema_of(new)
        old_schema = None if old is None else _schema_of(old)
    except RecursionError:
        return _MAY_REJECT
    if schema == old_schema and not (is_replaced and schema):
        return None
    return _validated(value, schema, old_schema) if schema else _NO_SCHEMA


def _validated(value: bytes, schema: dict[str, Any], old: dict[str, Any] | None) -> Mismatch | None:
    from restate_node.protocol.invocation.schema_validation import validate

    undecided = None if schema == old else _MAY_REJECT
    if len(value) > INPUT_BYTES_MAX:
        return undecided
    try:
        document = msgspec.json.decode(value)
    except UNDECODABLE:
        return undecided
    if (found := validate(document, schema)) is None:
        return undecided
    if found.missing_field is not None:
        name = found.missing_field[:NAME_CHARACTERS_MAX]
        return not_proven(InconclusiveReason.FIELD, f"the stored input lacks the field {name!r}")
    if found.untested and old and (before := validate(document, old)):
        found.untested -= before.untested
    return None if found.is_valid and not found.untested else _MAY_REJECT


def _bodies(rules: InputRules) -> list[Body]:
    return [rule for rule in rules.rules if isinstance(rule, Body)]


def _schema_of(rules: InputRules) -> dict[str, Any] | None:
    """The JSON Schema of a handler's input.

    Empty if it declares none, and None if it takes no input.
    """
    if not (bodies := _bodies(rules)):
        return None
    schema = bodies[0].json_schema
    return _without_annotations(schema) if isinstance(schema, dict) else {}


def _without_annotations(schema: Any) -> Any:
    """A schema, or a list of them, with only what affects validation."""
    if isinstance(schema, list):
        return list(map(_without_annotations, cast("list[Any]", schema)))
    if not isinstance(schema, dict):
        return _UNDESCRIBED if schema is True else schema
    kept: dict[str, Any] = {}
    for keyword, rule in cast("dict[str, Any]", schema).items():
        if keyword in _ANNOTATIONS or (keyword == "additionalProperties" and rule is True):
            continue
        if keyword in _WITH_NAMED_SCHEMAS and isinstance(rule, dict):
            named = cast("dict[str, Any]", rule)
            kept[keyword] = {name: _without_annotations(one) for name, one in named.items()}
        else:
            kept[keyword] = _without_annotations(rule) if keyword in _WITH_SCHEMAS else rule
    if isinstance(required := kept.get("required"), list):  # zod describes what it returns.
        names = cast("list[Any]", required)
        kept["required"] = [name for name in names if not _has_default(schema, name)]
    return kept


def _has_default(schema: Any, field: Any) -> bool:
    try:
        return "default" in schema["properties"][field]
    except (LookupError, TypeError):
        return False

"""Decides from the manifest whether code can read the input of a call that has recorded nothing.

Such a call is never replayed: a handler without steps would do all its work, before its time. So
the JSON Schema of the handler decides. SDKs convert values, such as "1" to 1, so only a missing
field proves that an input does not fit.

Driven by `roles.admin.replay.replayer`.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator, Mapping
from enum import IntEnum
from typing import Any, Final, NamedTuple, cast

import msgspec

from restate_node.types.execution.replays import Doubt, Misfit, MisfitCause, not_proven
from restate_node.types.execution.schema import Body, InputRules, NoBody
from restate_node.types.texts.decoding import UNDECODABLE

INPUT_BYTES_MAX: Final = 1024 * 1024
COMPARISONS_MAX: Final = 5000
"""Of a value with a schema, for one input. It also ends a schema that refers to itself."""
NAME_CHARACTERS_MAX: Final = 100
_NOTES: Final = frozenset(
    ("$schema", "$id", "$defs", "definitions", "title", "description", "default", "examples")
)
_TYPES: Final[dict[str, tuple[type, ...]]] = {
    "null": (type(None),),
    "boolean": (bool,),
    "integer": (int,),
    "number": (int, float),
    "string": (str,),
    "array": (list,),
    "object": (dict,),
}
_TESTS: Final[dict[str, Callable[[Any, Any], bool]]] = {
    "const": operator.eq,
    "enum": lambda value, allowed: value in allowed,
    "minimum": operator.ge,
    "maximum": operator.le,
    "exclusiveMinimum": operator.gt,
    "exclusiveMaximum": operator.lt,
    **dict.fromkeys(("minLength", "minItems"), lambda value, least: len(value) >= least),
    **dict.fromkeys(("maxLength", "maxItems"), lambda value, most: len(value) <= most),
}


class _Match(IntEnum):
    """The best comes first."""

    YES = 0
    UNKNOWN = 1
    """The schema has a rule that this module does not test."""
    NO = 2
    LACKS_FIELD = 3


class _Judged(NamedTuple):
    match: _Match
    field: str = ""


def input_misfit(value: bytes, new: InputRules, old: InputRules | None) -> Misfit | None:
    """None if the code can read the value. `old` is from other code, which took the call."""
    bodies = [rule for rule in new.rules if isinstance(rule, Body)]
    if not bodies or (not value and NoBody() in new.rules):
        return None
    schema: Any = bodies[0].json_schema
    if not isinstance(schema, dict) or not schema:
        return not_proven(Doubt.INPUT, "the handler declares no schema for the stored input")
    found = _Comparison(cast("dict[str, Any]", schema)).of_document(value)
    if found.match is _Match.YES or (found.match is _Match.UNKNOWN and new == old):
        return None
    if found.match is _Match.LACKS_FIELD and new != old:
        name = found.field[:NAME_CHARACTERS_MAX]
        return Misfit(MisfitCause.RAISES, f"the stored input lacks the field {name!r}")
    return not_proven(Doubt.INPUT, "the schema of the handler may reject the stored input")


class _Comparison:
    """Compares one input with one schema."""

    def __init__(self, root: Mapping[str, Any]) -> None:
        self._root = root
        self._left = COMPARISONS_MAX

    def of_document(self, text: bytes) -> _Judged:
        if len(text) > INPUT_BYTES_MAX:
            return _Judged(_Match.UNKNOWN)
        try:
            return self._of(msgspec.json.decode(text), self._root)
        except (*UNDECODABLE, TypeError, LookupError, AttributeError, OverflowError):
            return _Judged(_Match.UNKNOWN)  # No JSON, a malformed schema, or too much work.

    def _of(self, value: Any, schema: Any) -> _Judged:
        self._left -= 1
        if self._left < 0:
            raise OverflowError
        if isinstance(
            schema, bool
        ):  # The SDK for Python writes true for types that it cannot tell.
            return _Judged(_Match.UNKNOWN if schema else _Match.NO)
        rules = (word for word in schema if word not in _NOTES)
        found = (one for word in rules for one in self._by_rule(value, word, schema))
        return max(found, default=_Judged(_Match.YES))

    def _by_rule(self, value: Any, word: str, schema: Any) -> Iterator[_Judged]:
        rule: Any = schema[word]
        kind: type = value.__class__
        fields: Any = value if kind is dict else {}
        match word:
            case "type":
                names: Any = [rule] if isinstance(rule, str) else rule
                yield _holds(any(kind in _TYPES[name] for name in names))
            case "required":
                missing = (name for name in rule if kind is dict and name not in fields)
                yield from (_Judged(_Match.LACKS_FIELD, name) for name in missing)
            case "properties":
                yield from (self._of(fields[name], rule[name]) for name in rule if name in fields)
            case "additionalProperties":
                others = (name for name in fields if name not in schema.get("properties", ()))
                yield from (self._of(fields[name], rule) for name in others if rule is not True)
            case "items":
                items: Any = value if kind is list else ()
                yield from (self._of(item, rule) for item in items)
            case "anyOf" if rule:
                yield min(self._of(value, option) for option in rule)
            case "$ref":
                table, _, name = rule.removeprefix("#/").partition("/")
                yield self._of(value, self._root[table][name])
            case _:
                test = _TESTS.get(word)
                yield _Judged(_Match.UNKNOWN) if test is None else _holds(test(value, rule))


def _holds(is_so: bool) -> _Judged:
    return _Judged(_Match.YES if is_so else _Match.NO)

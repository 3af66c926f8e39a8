"""Rewrites the usual forms to which DataFusion gives another answer than PostgreSQL, and no error.

    now() - t > interval '1 day'    Arrow compares months, days and the rest each by itself
    value->'price' > 10             Arrow compares only with the integers of a union
    order by value->'price'         Arrow sorts a union by its types and bytes
    extract(hour from b - a)        DataFusion counts all hours, and drops fractions of seconds
    price::float                    DataFusion's float has 32 bits

Tokens show no types, so each rewrite is right for every type that it can be planned with.
`planning.traps` refuses what is left.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Final

import datafusion

from restate_node.roles.admin.sql.arrow import pa
from restate_node.roles.admin.sql.json_calls import JsonQuery
from restate_node.roles.admin.sql.json_functions import UNION, number_key, sort_keys
from restate_node.roles.admin.sql.syntax import (
    SyntaxNode,
    joined,
    left_operand,
    parse,
    right_operand,
)

_datafusion: Any = datafusion

_MAY_NEED: Final = re.compile(r"interval|extract|date_?part|json|float", re.IGNORECASE)
_COMPARISONS: Final = frozenset(["=", "==", "<>", "!=", "<", "<=", ">", ">="])
_NUMBER: Final = re.compile(r"\d+(\.\d*)?([eE][+-]?\d+)?")
_UNIT: Final = re.compile(r"(year|month|week|day|hour|minute|(milli|micro|nano)?second)s?")
_AFTER_SORT_KEY: Final = frozenset(
    ["", ",", ";", "asc", "desc", "nulls", "limit", "offset", "fetch", "rows", "range", "groups"]
)
_MICROSECONDS: Final = (  # Of a long duration, DataFusion has no microseconds.
    "cast(coalesce(date_part('microsecond', {0}), round(date_part('epoch', {0}) * 1e6)) as bigint)"
    " % 60000000"
)
_FIELDS: Final = {
    "h|hrs?|hours?": "cast(date_part('hour', {0}) % 24 as int)",
    "m|mins?|minutes?": "cast(date_part('minute', {0}) % 60 as int)",
    "s|secs?|seconds?": f"({_MICROSECONDS} / 1e6)",
    "ms|msecs?|m(illi)?seconds?": f"({_MICROSECONDS} / 1e3)",
    "us|usecs?|(u|micro)seconds?": f"cast({_MICROSECONDS} as int)",
}
"""The spellings of a field, and its value for a time and for a duration."""
_DAY_US: Final = 86_400_000_000
_MONTH_DAYS: Final = 30
"""As when PostgreSQL compares intervals."""


class _Kind(Enum):
    INTERVAL = auto()
    JSON = auto()
    NUMBER = auto()


@dataclass(slots=True)
class _Term(SyntaxNode):
    """Several tokens that are one operand of a known kind."""

    kind: _Kind | None = None


def register_corrections(context: Any) -> None:
    """Register the functions that a corrected query calls."""
    for name, compute, takes, gives in (
        ("interval_length", _lengths, [pa.month_day_nano_interval()], pa.duration("us")),
        ("json_sort_key", sort_keys, [UNION, pa.bool_()], pa.binary()),
    ):
        context.register_udf(_datafusion.udf(compute, takes, gives, "immutable", name))


def _lengths(intervals: Any) -> Any:
    lengths = [
        one and (one.months * _MONTH_DAYS + one.days) * _DAY_US + one.nanoseconds // 1000
        for one in intervals.to_pylist()
    ]
    return pa.array(lengths, pa.duration("us"))


def corrected(query: JsonQuery) -> str:
    """The text of the query, with these forms rewritten."""
    if not _MAY_NEED.search(query.sql) or (nodes := parse(query.sql)) is None:
        return query.sql
    _correct(nodes, query)
    return joined(nodes)


def _correct(nodes: list[SyntaxNode], query: JsonQuery) -> None:
    for node in nodes:
        if node.parts:
            _correct(node.parts, query)
    terms: list[SyntaxNode] = []
    at = 0
    while at < len(nodes):
        term, at = _term(nodes, at, query)
        terms.append(term)
    nodes[:] = terms
    for operands in list(_comparisons(nodes)):
        _correct_comparison(operands)
    for key in _sort_keys(nodes):
        if _kind([key]) is _Kind.JSON:
            _wrap([key], "json_sort_key({}, false)")


def _term(nodes: Sequence[SyntaxNode], at: int, query: JsonQuery) -> tuple[SyntaxNode, int]:
    """The term that begins at an index, or else that token, and the index after it."""
    first, second, third = (nodes[min(at + step, len(nodes) - 1)] for step in range(3))
    inside = second.parts if second.text == "(" else None
    function = query.functions.get(first.text.strip('"')) or query.functions.get(first.word)
    kind, count, text = _Kind.INTERVAL, 2, None
    if first.word == "interval" and (second.text[:1] == "'" or _NUMBER.fullmatch(second.text)):
        count += bool(_UNIT.fullmatch(third.word))
    elif first.text[:1] == "'" and (second.text, third.word) == ("::", "interval"):
        count = 3
    elif inside and first.word == "cast" and [n.word for n in inside[-3:-1]] == ["as", "interval"]:
        pass
    elif inside is not None and function and function.name in {"json_get", "json_from_scalar"}:
        kind = _Kind.JSON
    elif inside and (text := _field(first.word, inside)):
        kind = None
    elif _is_cast_to_float(nodes, at):
        return SyntaxNode("float8", first.before), at + 1
    elif first.text in query.unions and "." not in (second.text, nodes[at - 1].text):
        kind, count = _Kind.JSON, 1
    else:
        return first, at + 1
    text = text or joined(nodes[at : at + count]).removeprefix(first.before)
    return _Term(text, first.before, [], kind=kind), at + count


def _is_cast_to_float(nodes: Sequence[SyntaxNode], at: int) -> bool:
    """Whether the token is the type in `x::float` or `cast(x as float)`, and has no precision."""
    if nodes[at].word != "float" or nodes[at + 1].text == "(":
        return False
    is_in_call = at + 2 == len(nodes) and nodes[0].word not in {"select", "with"}
    return nodes[at - 1].text == "::" or (nodes[at - 1].word == "as" and is_in_call)


def _field(function: str, arguments: Sequence[SyntaxNode]) -> str | None:
    """The replacement for a call that extracts a field. None for any other call or field."""
    separator = {"extract": "from", "date_part": ",", "datepart": ","}.get(function)
    if len(arguments) > 2 and arguments[1].word == separator:
        for spellings, value in _FIELDS.items():
            if re.fullmatch(spellings, arguments[0].word.strip("'")):
                return value.format(joined(arguments[2:]))
    return None


def _comparisons(nodes: Sequence[SyntaxNode]) -> Iterator[list[Sequence[SyntaxNode]]]:
    """The operands of each comparison."""
    for at, node in enumerate(nodes):
        if node.text not in _COMPARISONS and node.word not in {"between", "in"}:
            continue
        before = at - (nodes[at - 1].word == "not")
        left, end = nodes[left_operand(nodes, before) : before], right_operand(nodes, at + 1)
        right = nodes[at + 1 : end]
        if node.text in _COMPARISONS:
            yield [left, right]
        elif node.word == "in" and nodes[at + 1].text == "(":
            yield [left, *_items(nodes[at + 1].parts or ())]
        elif node.word == "between" and nodes[end].word == "and":
            yield [left, right, nodes[end + 1 : right_operand(nodes, end + 1)]]


def _items(nodes: Sequence[SyntaxNode]) -> list[Sequence[SyntaxNode]]:
    ends = [at for at, node in enumerate(nodes) if node.text in {",", ""}]
    return [nodes[start + 1 : end] for start, end in zip([-1, *ends], ends, strict=False)]


def _correct_comparison(operands: Sequence[Sequence[SyntaxNode]]) -> None:
    kinds = list(map(_kind, operands))
    is_of_json = _Kind.JSON in kinds and set(kinds) <= {_Kind.JSON, _Kind.NUMBER}
    for operand, kind in zip(operands, kinds, strict=True):
        if kind is _Kind.INTERVAL:
            _wrap(operand, "interval_length({})")
        elif is_of_json and kind is _Kind.JSON:
            _wrap(operand, f"json_sort_key({{}}, {_Kind.NUMBER in kinds})")
        elif is_of_json:
            _wrap(operand, f"X'{number_key(''.join(node.text for node in operand)).hex()}'")


def _kind(operand: Sequence[SyntaxNode]) -> _Kind | None:
    """What an operand is, if its tokens show that."""
    terms = [node for node in operand if node.text not in {"+", "-", ""}]
    is_alone = len(terms) == 1 and len(operand) <= 2
    if is_alone and _NUMBER.fullmatch(terms[0].text):
        return _Kind.NUMBER
    kinds = {_kind_of_term(term) for term in terms}
    if kinds == {_Kind.INTERVAL}:
        return _Kind.INTERVAL
    return _Kind.JSON if kinds == {_Kind.JSON} and len(operand) == 1 else None


def _kind_of_term(term: SyntaxNode) -> _Kind | None:
    if isinstance(term, _Term):
        return term.kind
    return _kind(term.parts[:-1]) if term.text == "(" and term.parts else None


def _sort_keys(nodes: Sequence[SyntaxNode]) -> Iterator[SyntaxNode]:
    """The keys after `order by` that are one term each. Those of `distinct on` must match them."""
    is_sorted = False
    for before, node, after in zip(nodes, nodes[1:], nodes[2:], strict=False):
        if (before.word, node.word) == ("distinct", "on") and "order" in (n.word for n in nodes):
            yield from (item[0] for item in _items(after.parts or ()) if len(item) == 1)
        is_sorted |= (before.word, node.word) == ("order", "by")
        if is_sorted and before.word in {"by", ","} and after.word in _AFTER_SORT_KEY:
            yield node


def _wrap(operand: Sequence[SyntaxNode], form: str) -> None:
    """Replace the operand in place, by a form with `{}` for its text."""
    text = form.format(joined(operand))
    for node in operand:
        node.text, node.before, node.parts, node.closing = "", "", None, ""
    operand[0].text, operand[0].parts = f" {text} ", []

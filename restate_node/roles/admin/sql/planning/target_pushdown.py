"""Finds the patterns that a query's filter sets for the targets of invocations.

    Filter: target like 'Shop/%' or target = 'Cart/add'      ─▶  'Shop/%', 'Cart/add'
      TableScan: sys_invocation

DataFusion gives no `like` to a scan, so they are read from the optimised plan. The filter stays
there, so a pattern may match too much: a text that is compared by `=` serves as one.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from restate_node.roles.admin.sql.planning.plans import kind_of, scanned_tables
from restate_node.types.introspection import LISTED_TABLES

CHARACTERS_MAX: Final = 1024
"""The most that the patterns of one scan have together. A leader compiles them on its loop."""


def target_patterns(plan: Any) -> dict[str, tuple[str, ...]]:
    """For each table, the patterns of which each needed row matches one."""
    scanned, found = scanned_tables(plan), dict[str, tuple[str, ...]]()
    for table, condition in _conditions(plan):
        if table in LISTED_TABLES and scanned.count(table) == 1:
            patterns = _patterns(condition)
            if patterns and sum(len(one) + 1 for one in patterns) <= CHARACTERS_MAX:
                found[table] = patterns
    return found


def _conditions(plan: Any) -> Iterator[tuple[str, Any]]:
    """The conditions in and directly above each scan, with its table."""
    if kind_of(plan) == "TableScan":
        scan = plan.to_variant()
        yield from ((scan.table_name(), one) for one in scan.filters())
    for part in plan.inputs():
        yield from _conditions(part)
        is_whole = kind_of(part) == "TableScan" and part.to_variant().fetch() is None
        if is_whole and kind_of(plan) == "Filter":
            yield part.to_variant().table_name(), plan.to_variant().predicate()


def _patterns(condition: Any) -> tuple[str, ...]:
    """Empty if the condition may hold for any target."""
    kind = condition.variant_name()
    if kind not in ("Like", "BinaryExpr"):
        return ()
    node = condition.to_variant()
    if kind == "Like":
        is_plain = not node.negated() and node.escape_char() is None
        is_plain = is_plain and " ILIKE " not in condition.canonical_name()
        patterns = _text_for_target(node.expr(), node.pattern()) if is_plain else ()
        return tuple(one for one in patterns if "\\" not in one)
    match node.op():
        case "=":
            return _text_for_target(node.left(), node.right())
        case "AND":
            return _patterns(node.left()) or _patterns(node.right())
        case "OR":
            left, right = _patterns(node.left()), _patterns(node.right())
            return left + right if left and right else ()
        case _:
            return ()


def _text_for_target(column: Any, literal: Any) -> tuple[str, ...]:
    if (column.variant_name(), literal.variant_name()) != ("Column", "Literal"):
        return ()
    text = literal.python_value().as_py()
    return (text,) if column.to_variant().name() == "target" and isinstance(text, str) else ()

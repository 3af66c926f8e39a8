"""Questions about a logical plan of DataFusion, which decide whether a shortcut applies.

The Python package shows the operators of a plan, but not the inside of most expressions, nor their
subqueries. The printed plan shows both. A text in the query can look like a function or a scan
there, so an answer from the printed plan may only cause a shortcut to be left out.
"""

from __future__ import annotations

import re
from typing import Any, Final

from restate_node.types.sql_table import SqlTable

VOLATILE_FUNCTIONS: Final = frozenset(["random", "uuid", "input_file_name", "file_row_index"])
"""The functions that can return another value for each row, so that no row can stand for
another."""

_UNQUOTED_WORD: Final = re.compile(r'(?<!")\b\w+\b(?!")')
_CALL: Final = re.compile(r"(\w+)\(")
_SCAN: Final = re.compile(r"TableScan: (?:\w+\.)*(\w+)")
_SCAN_FILTERS: Final = re.compile(r"TableScan: .*?_filters=(.*)")
_WHOLE_IN: Final = re.compile(r"(^\[|, )[\w.]+ IN (?=\(\[[^\]]*\]\)(, |\]))")
_MISREAD: Final = re.compile(r" IN \(|\(NULL[,)]|(?<!= )Boolean\(")


def columns_in(table: SqlTable, text: str) -> frozenset[str]:
    """The columns that a printed plan or filter may name. A word in quotes is a value, as in
    `status = "completed"`.
    """
    return table.known.intersection(_UNQUOTED_WORD.findall(text))


def kind_of(plan: Any) -> str:
    """The name of the plan's top operator, such as `Sort`."""
    return type(plan.to_variant()).__name__


def is_volatile(plan: Any) -> bool:
    """Whether the plan may call a volatile function."""
    return not VOLATILE_FUNCTIONS.isdisjoint(_CALL.findall(plan.display_indent()))


def has_misread_filter(optimized: Any) -> bool:
    """Whether a scan may get a filter that DataFusion translates wrongly for Arrow.

    The translation fails on a condition that is a constant. It also makes `x IN (…)` false where x
    is null, so `NOT IN` lets such rows pass. `IN` is harmless only as a whole condition.
    """
    filters = _SCAN_FILTERS.findall(optimized.display_indent())
    return any(_MISREAD.search(_WHOLE_IN.sub("", text)) for text in filters)


def scanned_tables(plan: Any) -> list[str]:
    """The table of each scan, also in subqueries, without catalog and schema."""
    return _SCAN.findall(plan.display_indent())


def origin_of(plan: Any, column: Any) -> tuple[str, str] | None:
    """Trace a result column back to the table and column that it copies unchanged.

    None if any operator other than a filter may drop rows of that table on the way.
    """
    node = plan.to_variant()
    match kind_of(plan):
        case "TableScan" if node.fetch() is None:
            return node.table_name(), column.name()
        case "SubqueryAlias" | "Filter":
            return origin_of(plan.inputs()[0], column)
        case "Projection":
            former = _former(node, column.name())
            return None if former is None else origin_of(plan.inputs()[0], former)
        case "Join" if str(node.join_type()) == "Left":
            left = plan.inputs()[0]
            return origin_of(left, column) if _relation(left) == column.relation() else None
        case _:
            return None


def _relation(plan: Any) -> str:
    """The table name or alias that qualifies a plan's columns. Empty if that is not certain."""
    match kind_of(plan):
        case "TableScan":
            return plan.to_variant().table_name()
        case "SubqueryAlias":
            return plan.to_variant().alias()
        case _:
            return ""


def _former(projection: Any, name: str) -> Any | None:
    """The input column that a projection passes on under this name; None if it is computed."""
    named = [e for e in projection.projections() if _name(e) == name]
    if len(named) != 1:
        return None
    [value] = named
    if value.variant_name() == "Alias":
        value = value.to_variant().expr()
    return value.to_variant() if value.variant_name() == "Column" else None


def _name(expression: Any) -> str | None:
    match expression.variant_name():
        case "Column":
            return expression.to_variant().name()
        case "Alias":
            return expression.to_variant().alias()
        case _:
            return None

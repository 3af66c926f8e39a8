"""Finds out from the plan of a query which rows of a table it needs.

    Sort: created_at DESC, fetch=50        the first 50 rows by a time; with further keys, also
      Projection                           those of the same millisecond
        Left Join                          adds to the rows of its left side, and drops none
          TableScan: sys_invocation        the filter is in the scan

If a scan cannot apply a filter itself, such as `target like 'Greeter/%'`, the plan has it above the
scan. Then the number of rows that the query needs is unknown, and `session` tries some numbers.

DataFusion tells a scan its columns and its filter, but not that the query needs only some rows. If
this module does not recognise a plan, the scan reads all rows.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from restate_node.types.introspection import COUNTED_COLUMNS, LISTED_TABLES, ORDERS

FIRST_MAX: Final = 10_000
"""For more rows than these, reading all by key costs less."""

_KEY: Final = frozenset(["target_service_name", "target_service_key", "status"])
_ANY: Final = re.compile(r"first_value\((\w+\.)?\w+\)|sum\((\w+\.)?retry_count\)")
"""Aggregates for which one completed invocation represents all with its key."""


@dataclass(frozen=True, slots=True)
class First:
    """The query needs only this many rows: the first ones by the time in this column."""

    column: str
    count: int
    newest_first: bool
    is_filtered: bool = False
    """Whether the number counts the rows that pass a filter above the scan."""
    with_ties: bool = True
    """Whether it needs all rows with the time of the last one, because it sorts by further keys."""


def first_rows(plan: Any) -> dict[str, First]:
    """What the optimised plan of a query needs, by table."""
    text: str = plan.display_indent()
    found: dict[str, First] = {}
    for at, sort in enumerate(_sorts(plan)):
        count, (key, *further) = sort.get_fetch_val(), sort.sort_exprs()
        if count is None or count > FIRST_MAX or key.expr().variant_name() != "Column":
            continue
        table, column = _source(sort.input()[0], key.expr().to_variant()) or ("", "")
        if table not in LISTED_TABLES or column not in ORDERS:
            continue
        if text.count(f"TableScan: {table} ") != 1:
            continue
        is_filtered = _is_filtered(sort.input()[0])
        if not is_filtered or (at == 0 and _ends_sorted(plan)):
            found[table] = First(column, count, not key.ascending(), is_filtered, bool(further))
    return found


def grouped_by_key(plan: Any) -> str | None:
    """The table, if the query needs just one arbitrary row for each service, key and status.

    `restate services status` uses such a query to find the invocations that hold keys. Completed
    invocations have no retries, so the sum of retries stays correct, too.
    """
    while type(plan.to_variant()).__name__ in ("Projection", "SubqueryAlias", "Sort"):
        plan = plan.inputs()[0]
    node = plan.to_variant()
    if type(node).__name__ != "Aggregate":
        return None
    scan = plan.inputs()[0].to_variant()
    if type(scan).__name__ != "TableScan" or scan.fetch() is not None:
        return None
    table, known = scan.table_name(), _KEY | COUNTED_COLUMNS
    groups = {group.canonical_name().rpartition(".")[2] for group in node.group_by_exprs()}
    if table not in LISTED_TABLES or not _KEY <= groups <= known:
        return None
    if not all(_ANY.fullmatch(e.canonical_name()) for e in node.aggregate_exprs()):
        return None
    words = re.findall(r"\w+", " ".join(map(str, scan.filters())))
    return table if LISTED_TABLES[table].known.intersection(words) <= known else None


def _is_filtered(plan: Any) -> bool:
    return type(plan.to_variant()).__name__ == "Filter" or any(map(_is_filtered, plan.inputs()))


def _ends_sorted(plan: Any) -> bool:
    """Whether the answer has as many rows as the first of `_sorts`."""
    while type(plan.to_variant()).__name__ in ("Projection", "SubqueryAlias"):
        plan = plan.inputs()[0]
    return type(plan.to_variant()).__name__ == "Sort"


def _sorts(plan: Any) -> Iterator[Any]:
    """The sorts of the plan, outermost first."""
    node = plan.to_variant()
    if type(node).__name__ == "Sort":
        yield node
    for part in plan.inputs():
        yield from _sorts(part)


def _source(plan: Any, column: Any) -> tuple[str, str] | None:
    """The table and column behind a result column, if all rows of the table reach the result."""
    node = plan.to_variant()
    match type(node).__name__:
        case "TableScan" if node.fetch() is None:
            return node.table_name(), column.name()
        case "SubqueryAlias" | "Filter":
            return _source(plan.inputs()[0], column)
        case "Projection":
            former = _former(node, column.name())
            return None if former is None else _source(plan.inputs()[0], former)
        case "Join" if str(node.join_type()) == "Left":
            left = plan.inputs()[0]
            return _source(left, column) if _relation(left) == column.relation() else None
        case _:
            return None


def _relation(plan: Any) -> str | None:
    """What the columns of a plan are qualified with, if that is certain."""
    node = plan.to_variant()
    match type(node).__name__:
        case "TableScan":
            return node.table_name()
        case "SubqueryAlias":
            return node.alias()
        case _:
            return ""


def _former(projection: Any, name: str) -> Any | None:
    """The input column that a projection passes on under this name; None if it is computed."""
    named = [e for e in projection.projections() if _name(e) == name]
    if len(named) != 1 or named[0].variant_name() != "Column":
        return None
    return named[0].to_variant()


def _name(expression: Any) -> str | None:
    node = expression.to_variant()
    match expression.variant_name():
        case "Column":
            return node.name()
        case "Alias":
            return node.alias()
        case _:
            return None

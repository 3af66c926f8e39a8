"""Finds out from the plan of a query which rows of a table it needs.

    Sort: created_at DESC, fetch=50        the first 50 rows by a time; with further keys, also
      Projection                           those of the same millisecond
        Left Join                          adds to the rows of its left side, and drops none
          TableScan: sys_invocation        the filter is in the scan

If a scan cannot apply a filter itself, such as `target like 'Greeter/%'`, the plan has it above the
scan. Then the number of rows that the query needs is unknown, and `session` tries some numbers.

DataFusion tells a scan its columns and its filter, but not that the query needs only some rows. If
this module does not recognise a plan, the scan reads all rows. So do several scans of one table,
because they cannot be distinguished.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from restate_node.roles.admin.sql.planning.plans import (
    columns_in,
    kind_of,
    origin_of,
    scanned_tables,
)
from restate_node.types.introspection import COUNTED_COLUMNS, LISTED_TABLES, ORDERS, STATE

FIRST_MAX: Final = 10_000
"""The largest limit that is read in order. For more rows, reading all by key costs less."""

_KEY: Final = frozenset(["target_service_name", "target_service_key", "status"])
_ANY: Final = re.compile(r"first_value\((\w+\.)?\w+\)|sum\((\w+\.)?retry_count\)")
"""Aggregates for which one completed invocation represents all with its key."""


@dataclass(frozen=True, slots=True)
class TopN:
    """The query needs only the first rows in the order of one column: a time, or `key`."""

    column: str
    count: int
    newest_first: bool
    is_filtered: bool = False
    """Whether the number counts the rows that pass a filter above the scan."""
    with_ties: bool = True
    """Whether the query also needs all rows that tie with the last row, because it sorts by further
    keys."""


def first_rows(plan: Any) -> dict[str, TopN]:
    """The tables of which the optimised plan needs only the first rows in some order."""
    scanned = scanned_tables(plan)
    found: dict[str, TopN] = {}
    for at, sort in enumerate(_sorts(plan)):
        count, (key, *further) = sort.get_fetch_val(), sort.sort_exprs()
        if count is None or count > FIRST_MAX or key.expr().variant_name() != "Column":
            continue
        table, column = origin_of(sort.input()[0], key.expr().to_variant()) or ("", "")
        is_by_time = table in LISTED_TABLES and column in ORDERS
        is_by_name = (table, column) == (STATE.name, "key") and key.ascending()
        if not (is_by_time or is_by_name) or scanned.count(table) != 1:
            continue
        is_filtered = _is_filtered(sort.input()[0])
        if not is_filtered or (at == 0 and _ends_sorted(plan)):
            found[table] = TopN(column, count, not key.ascending(), is_filtered, bool(further))
    return found


def scan_limits(plan: Any) -> Iterator[tuple[str, int]]:
    """The tables of which a scan needs only some rows in any order, and how many."""
    if kind_of(plan) == "TableScan" and (count := plan.to_variant().fetch()):
        yield plan.to_variant().table_name(), count
    for part in plan.inputs():
        yield from scan_limits(part)


def grouped_by_key(plan: Any) -> str | None:
    """The scanned table, if the query needs only one row for each service, key and status.

    `restate services status` uses such a query to find the invocations that hold keys. Completed
    invocations have no retries, so the sum of retries stays correct, too.
    """
    scanned = scanned_tables(plan)
    while kind_of(plan) in ("Projection", "SubqueryAlias", "Sort"):
        plan = plan.inputs()[0]
    if kind_of(plan) != "Aggregate" or kind_of(plan.inputs()[0]) != "TableScan":
        return None
    node, scan = plan.to_variant(), plan.inputs()[0].to_variant()
    table, known = scan.table_name(), _KEY | COUNTED_COLUMNS
    if table not in LISTED_TABLES or scanned.count(table) != 1 or scan.fetch() is not None:
        return None
    groups = {group.canonical_name().removeprefix(f"{table}.") for group in node.group_by_exprs()}
    if not _KEY <= groups <= known:
        return None
    if not all(_ANY.fullmatch(e.canonical_name()) for e in node.aggregate_exprs()):
        return None
    filtered = columns_in(LISTED_TABLES[table], " ".join(map(str, scan.filters())))
    return table if filtered <= known else None


def _is_filtered(plan: Any) -> bool:
    return kind_of(plan) == "Filter" or any(map(_is_filtered, plan.inputs()))


def _ends_sorted(plan: Any) -> bool:
    """Whether the plan ends with a sort, so that the answer has as many rows as that sort."""
    while kind_of(plan) in ("Projection", "SubqueryAlias"):
        plan = plan.inputs()[0]
    return kind_of(plan) == "Sort"


def _sorts(plan: Any) -> Iterator[Any]:
    """The sorts of the plan, outermost first."""
    if kind_of(plan) == "Sort":
        yield plan.to_variant()
    for part in plan.inputs():
        yield from _sorts(part)

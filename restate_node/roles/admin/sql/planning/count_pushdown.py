"""Counts invocations without reading each of them.

    select status, count(*) … group by status        leaders count: completed 998,000, paused 2,000

    Aggregate  count(1)      ─▶  sum(number of rows)
      TableScan 1,000,000    ─▶    a table of 2 rows

Some queries only count, sum and compare the columns by which leaders count invocations. Their plan
is rebuilt over a few counted rows, each of which represents many. The answer stays the same: only
the aggregates change, and each of them either uses the count of a row or does not depend on it. All
other queries keep their own plan. The caller, `session`, also keeps it if the query is volatile, or
if anything here raises.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final, NamedTuple

import datafusion
from datafusion import functions
from datafusion.expr import Expr, SortExpr

from restate_node.roles.admin.sql.arrow import pa
from restate_node.roles.admin.sql.arrow_tables import batch_of
from restate_node.roles.admin.sql.datasets import ReadTable, TableDataset
from restate_node.roles.admin.sql.planning.plans import (
    columns_in,
    kind_of,
    origin_of,
    scanned_tables,
)
from restate_node.roles.admin.sql.planning.pushdown import restriction_of
from restate_node.roles.admin.sql.sources import Restriction
from restate_node.types.introspection import (
    COUNTED_COLUMNS,
    LISTED_TABLES,
    SYS_INVOCATION_STATE,
    SYS_INVOCATION_STATUS,
)
from restate_node.types.messages.invocations import Reading
from restate_node.types.sql_table import SqlTable

NUMBER: Final = "number of rows"
_TOP: Final = frozenset(["Projection", "SubqueryAlias", "Filter", "Sort", "Limit"])
_BELOW: Final = frozenset(["SubqueryAlias", "Filter"])
_OLDEST: Final = re.compile(
    r"min\((\w+\.)?created_at\)"
    r"|first_value\((\w+\.)?id\) ORDER BY \[(\w+\.)?created_at ASC NULLS LAST\]"
)
"""Aggregates that only need the oldest row of a group."""
_INDIFFERENT: Final = ("min(", "max(", "count(DISTINCT ", "first_value(")
"""Aggregates whose result does not depend on how often a row occurs."""


class _RequiredColumns(NamedTuple):
    """The columns that a query reads from a table of invocations."""

    table: SqlTable
    columns: frozenset[str]
    reading: Reading


def counted_frame(
    frame: Any,
    datasets: Mapping[str, TableDataset],
    new_context: Callable[[], Any],
    read: ReadTable,
) -> Any | None:
    """Rebuild the query so that it runs over counted groups of rows instead of single rows.

    The result is not optimised yet. None if the query needs more than the counts. `new_context`
    returns a context without tables. Raises OnlyByKey if the counts are unavailable.
    """
    need = _need(plan := frame.logical_plan())
    if need is None:
        return None
    table, columns, reading = need
    restriction, dataset = Restriction(), datasets[table.name]
    if "Filter" in plan.display_indent():
        frame.execution_plan()  # It tells the scan its filter, and reads nothing.
        restriction = restriction_of(table, dataset.schema, dataset.filter)
    restriction = replace(restriction, columns=columns, reading=reading)
    rows = [row for rows in read(table, restriction) for row in rows]
    numbers = pa.array([row[-1] for row in rows], pa.int64())
    batch = batch_of(table, rows, columns).append_column(NUMBER, numbers)
    context = new_context()
    context.register_record_batches(table.name, [[batch]])
    context.register_dataset(SYS_INVOCATION_STATE.name, TableDataset(SYS_INVOCATION_STATE, read))
    return _built(plan, context)


def _need(plan: Any) -> _RequiredColumns | None:
    """The columns that a plan needs, if counted groups of rows can answer it.

    None if it reads columns that are not counted, or does more than one aggregation of filtered
    rows.
    """
    text: str = plan.display_indent()
    source = _aggregated(plan)
    tables = scanned_tables(plan)
    if source is None or not tables or tables[0] not in LISTED_TABLES:
        return None
    if kind_of(source) == "Join":
        return _need_of_join(source, text, tables)
    if kind_of(source) != "TableScan" or len(tables) != 1:
        return None
    table, rest = LISTED_TABLES[tables[0]], _OLDEST.sub("", text)
    columns = columns_in(table, rest)
    if not columns <= COUNTED_COLUMNS:
        return None
    oldest = frozenset(["created_at", "id"]) if rest != text else frozenset[str]()
    return _RequiredColumns(table, columns | oldest, Reading.COUNTED)


def _need_of_join(join: Any, text: str, tables: list[str]) -> _RequiredColumns | None:
    """Recognise the join of invocations and attempts that the web UI counts. Only
    invocations in the stage invoked have attempts, and the id serves to find them.
    """
    node, (left, right) = join.to_variant(), join.inputs()
    status, state = SYS_INVOCATION_STATUS.name, SYS_INVOCATION_STATE.name
    if tables != [status, state] or str(node.join_type()) != "Left" or node.filter() is None:
        return None
    if kind_of(left) != "SubqueryAlias" or kind_of(left.inputs()[0]) != "TableScan":
        return None
    name, condition = left.to_variant().alias(), node.filter().to_variant()
    if node.filter().variant_name() != "BinaryExpr" or condition.op() != "=":
        return None
    sides = {side.canonical_name(): side for side in (condition.left(), condition.right())}
    if sides.pop(f"{name}.id", None) is None:
        return None
    if [origin_of(right, side.to_variant()) for side in sides.values()] != [(state, "id")]:
        return None
    used = re.findall(rf"\b{re.escape(name)}\.(\w+)", text)
    columns = frozenset(used)
    if used.count("id") != 1 or not columns <= COUNTED_COLUMNS | {"id"}:
        return None
    return _RequiredColumns(SYS_INVOCATION_STATUS, columns, Reading.COUNTED_BUT_INVOKED)


def _aggregated(plan: Any) -> Any | None:
    """The input of the plan's only aggregation. None if counted rows cannot answer it."""
    while kind_of(plan) in _TOP:
        if kind_of(plan) == "Limit" and plan.to_variant().fetch() is None:
            return None
        plan = plan.inputs()[0]
    if kind_of(plan) != "Aggregate":
        return None
    node = plan.to_variant()
    if any(group.variant_name() == "GroupingSet" for group in node.group_by_exprs()):
        return None
    if any(_aggregate(node, expression) is None for expression in node.aggregate_exprs()):
        return None
    plan = plan.inputs()[0]
    while kind_of(plan) in _BELOW:
        plan = plan.inputs()[0]
    return plan


def _built(plan: Any, context: Any) -> Any:
    node = plan.to_variant()
    if kind_of(plan) == "TableScan":
        return context.table(node.table_name())
    frame = _built(plan.inputs()[0], context)
    match kind_of(plan):
        case "Join":
            beside = _built(plan.inputs()[1], context)
            return frame.join_on(beside, Expr(node.filter()), how="left")
        case "SubqueryAlias":
            return frame.alias(node.alias())
        case "Filter":
            return frame.filter(Expr(node.predicate()))
        case "Projection":
            return frame.select(*map(Expr, node.projections()))
        case "Sort":
            return frame.sort(*map(_sort_key, node.sort_exprs()))
        case "Limit":
            return frame.limit(*map(_number, (node.fetch(), node.skip())))
        case kind:
            assert kind == "Aggregate", kind
            return _aggregation(frame, node)


def _number(expression: Any) -> int:
    return 0 if expression is None else Expr(expression).python_value()


def _sort_key(key: Any) -> Any:
    return SortExpr(Expr(key.expr()), key.ascending(), key.nulls_first())


def _aggregation(frame: Any, node: Any) -> Any:
    groups = [Expr(group) for group in node.group_by_exprs()]
    named = {e.canonical_name(): _aggregate(node, e) for e in node.aggregate_exprs()}
    frame = frame.aggregate(groups, list(named.values()))
    for name in named:
        if name.startswith("sum(") and frame.schema().field(name).type != pa.int64():
            raise TypeError("only for integers is a product the same as a repeated sum")
        if name.startswith("count(") and not groups:  # without rows a sum is null, a count is 0
            count = functions.coalesce(_column(name), datafusion.lit(0))
            frame = frame.with_column(name, count)
    return frame


def _aggregate(node: Any, expression: Any) -> Any | None:
    """The equivalent aggregate over counted rows, or None if there is none."""
    name: str = expression.canonical_name()
    if name.startswith(_INDIFFERENT):
        return Expr(expression)
    arguments = node.aggregation_arguments(expression)
    if len(arguments) != 1 or name != f"{node.agg_func_name(expression)}({_text(arguments[0])})":
        return None  # it has a filter, or an order
    value: Any = Expr(arguments[0])
    match node.agg_func_name(expression):
        case "count":
            value = value.is_not_null().cast(pa.int64())
        case "sum":
            pass
        case _:
            return None
    return functions.sum(value * _column(NUMBER)).alias(name)


def _text(expression: Any) -> str:
    return expression.canonical_name()


def _column(name: str) -> Any:
    return datafusion.col(f'"{name}"')

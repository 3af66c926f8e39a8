"""DataFusion, set up for one query: Restate's names, our tables, bounds.

It parses, plans and runs in the thread that calls it, and waits there for rows. Only reading is
allowed; there are no files to read and none to spill to.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

import datafusion

from restate_node.roles.admin.sql.arrow import RecordBatch, Schema, pa
from restate_node.roles.admin.sql.counted_plan import counted_frame
from restate_node.roles.admin.sql.datasets import READ_FOR_FIRST_MAX, ReadTable, TableDataset
from restate_node.roles.admin.sql.errors import QueryFailed, QueryRefused
from restate_node.roles.admin.sql.json_calls import JsonQuery, json_query
from restate_node.roles.admin.sql.json_functions import register
from restate_node.roles.admin.sql.plan_shape import first_rows, grouped_by_key
from restate_node.types.introspection import LISTED_TABLES, SqlTable

MEMORY_BYTES_MAX: Final = 128 * 1024 * 1024
"""The limit for one query. Sorts, joins and groups fail above it; scans need very little."""
PROGRAM_BYTES: Final = 96 * 1024 * 1024
"""The memory of the process without any rows. Rows may use half of the rest."""
MORE_ROWS: Final = 8
"""The factor by which the number of rows grows in the next try."""
CATALOG: Final = "restate"
SCHEMA: Final = "public"


@dataclass(frozen=True, slots=True)
class QueryResult:
    """The columns of the result, and its batches as they are made."""

    schema: Schema
    batches: Iterator[RecordBatch]


def run_query(
    sql: str, tables: Sequence[SqlTable], read: ReadTable, process_bytes_max: int
) -> QueryResult:
    """Plan a query and begin to run it. Raises QueryRefused, QueryFailed, and what `read` raises
    while the batches are taken may come wrapped in QueryFailed.
    """
    memory_bytes_max = min(MEMORY_BYTES_MAX, (process_bytes_max - PROGRAM_BYTES) // 2)
    context, query = _context(memory_bytes_max), json_query(sql)
    datasets = {table.name: TableDataset(table, read) for table in tables}
    for name, dataset in datasets.items():
        context.register_dataset(name, dataset)
    register(context, query.functions.items())
    options = (
        datafusion.SQLOptions()
        .with_allow_ddl(False)
        .with_allow_dml(False)
        .with_allow_statements(False)
    )
    try:
        frame = context.sql_with_options(query.sql, options)
    except Exception as error:
        raise QueryRefused(query.title(_text(error))) from None
    schema = frame.schema()
    if query.functions:
        titled = [column.with_name(query.title(column.name)) for column in schema]
        schema = pa.schema(titled, schema.metadata)
    return QueryResult(schema, _batches(_with_less(frame, datasets, read), datasets, query, schema))


def _with_less(frame: Any, datasets: Mapping[str, TableDataset], read: ReadTable) -> Any:
    """The same query, over fewer rows if those are enough."""
    plan = frame.logical_plan()
    text: str = plan.display_indent()
    if not any(name in text for name in LISTED_TABLES):
        return frame
    counted = counted_frame(plan, _context, read)
    if counted is not None and counted.schema().types == frame.schema().types:
        return counted
    optimized = frame.optimized_logical_plan()
    for name, first in first_rows(optimized).items():
        datasets[name].first = first
    if (grouped := grouped_by_key(optimized)) is not None:
        datasets[grouped].is_grouped_by_key = True
    return frame


def _executed(frame: Any, datasets: Mapping[str, TableDataset]) -> Iterable[Any]:
    """The batches. If the number of needed rows is unknown, read more until they suffice."""
    filtered = [d for d in datasets.values() if d.first is not None and d.first.is_filtered]
    if not filtered:
        return frame.execute_stream()
    [dataset] = filtered
    first = dataset.first
    assert first is not None, "it is filtered"
    number, read = 0, first.count
    batches: list[Any] = []
    while number < first.count and not dataset.is_whole:
        read *= MORE_ROWS
        dataset.first = replace(first, count=read) if read <= READ_FOR_FIRST_MAX else None
        batches = list(frame.execute_stream())
        number = sum(batch.to_pyarrow().num_rows for batch in batches)
    return batches


def _batches(
    frame: Any, datasets: Mapping[str, TableDataset], query: JsonQuery, schema: Schema
) -> Iterator[RecordBatch]:
    try:
        for batch in _executed(frame, datasets):
            yield pa.RecordBatch.from_arrays(batch.to_pyarrow().columns, schema=schema)
    except Exception as error:
        raise QueryFailed(query.title(_text(error))) from error


def _context(memory_bytes_max: int = MEMORY_BYTES_MAX) -> Any:
    """Use one DataFusion partition: more would only add threads that wait for the same leaders."""
    configuration = (
        datafusion.SessionConfig()
        .with_information_schema(True)
        .with_default_catalog_and_schema(CATALOG, SCHEMA)
        .with_target_partitions(1)
        .set("datafusion.sql_parser.dialect", "postgres")
    )
    runtime = (
        datafusion.RuntimeEnvBuilder()
        .with_disk_manager_disabled()
        .with_greedy_memory_pool(memory_bytes_max)
    )
    return datafusion.SessionContext(configuration, runtime)


def _text(error: Exception) -> str:
    """DataFusion's message on one line, without the prefix that its Python package adds."""
    return " ".join(str(error).removeprefix("DataFusion error: ").split())

"""Rows and query helpers that the SQL tests share."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

from restate_node.protocol.memory_quotas import QUERY_BYTES_USUAL
from restate_node.roles.admin.sql.engine import QueryEngine, QueryResources
from restate_node.roles.admin.sql.query_process import (
    QUERY_PROGRAM,
    QUERY_VARIABLES,
    QueryProcesses,
)
from restate_node.roles.admin.sql.query_run import QueryLimits
from restate_node.roles.admin.sql.result_types import ResultFormat
from restate_node.roles.admin.sql.sources import (
    InMemoryScan,
    MissingNode,
    OnlyByKey,
    Restriction,
    RowScan,
    RowsUnavailable,
)
from restate_node.runtime.real.processes import RealCoprocess
from restate_node.runtime.task_center import TaskCenter
from restate_node.types.introspection import USER_TABLES
from restate_node.types.messages.invocations import Reading
from restate_node.types.sql_table import Column, ColumnType, SqlTable

HERE = Path(__file__).parent
CAPTURED_ROWS: Mapping[str, list[dict[str, Any]]] = json.loads(
    (HERE / "captured_rows.json").read_text()
)
"""By table, as a Restate 1.7 node returned them in JSON."""
CAPTURED_QUERIES: list[dict[str, str]] = json.loads((HERE / "captured_queries.json").read_text())
"""What the `restate` command asked that node, with the command line that made it ask."""
PROCESSES = QueryProcesses(partial(RealCoprocess, QUERY_PROGRAM, QUERY_VARIABLES))
"""For all tests, because a start takes a second. The processes end with pytest."""


def stored(column: Column, shown: Any) -> Any:
    """Convert a JSON value to the value that a row stores."""
    if shown is None:
        return None
    match column.type:
        case ColumnType.TIME:
            return round(datetime.fromisoformat(shown).timestamp() * 1000)
        case ColumnType.DURATION:
            return int(shown.removeprefix("PT").removesuffix("S")) * 1000
        case ColumnType.BYTES:
            return bytes.fromhex(shown)
        case _:
            return shown


def captured_rows(table: SqlTable) -> list[list[Any]]:
    return [
        [stored(column, row.get(column.name)) for column in table.columns]
        for row in CAPTURED_ROWS[table.name]
    ]


class CapturedRows:
    """A source of the captured rows that records its requests and has no index."""

    def __init__(self) -> None:
        self.asked: list[tuple[str, Restriction]] = []

    def open(self, table: SqlTable, restriction: Restriction) -> RowScan:
        if restriction.reading is not Reading.BY_KEY:
            raise OnlyByKey
        self.asked.append((table.name, restriction))
        return InMemoryScan(captured_rows(table))


class Portions:
    """A source, and its only scan, that returns these portions of rows, then optionally fails."""

    missing: Sequence[MissingNode] = ()
    is_narrow = False

    def __init__(self, *portions: list[list[Any]], failure: str | None = None) -> None:
        self.left = list(portions)
        self.failure = failure

    def open(self, table: SqlTable, restriction: Restriction) -> RowScan:
        if restriction.reading is not Reading.BY_KEY:
            raise OnlyByKey
        return self

    async def next_rows(self) -> list[list[Any]] | None:
        if self.left:
            return self.left.pop(0)
        if self.failure is not None:
            raise RowsUnavailable(self.failure)
        return None

    def close(self) -> None:
        """Nothing is held."""


def memory_of(queries_max: int = 8) -> QueryResources:
    return QueryResources(TaskCenter(), PROCESSES, QUERY_BYTES_USUAL, queries_max)


def engine_of(source: Any, memory: QueryResources | None = None, **limits: Any) -> QueryEngine:
    return QueryEngine(USER_TABLES, source, memory or memory_of(), QueryLimits(**limits))


async def whole(engine: QueryEngine, sql: str, form: ResultFormat = ResultFormat.JSON) -> bytes:
    return b"".join([chunk async for chunk in engine.query(sql, form)])


async def rows_of(engine: QueryEngine, sql: str) -> list[dict[str, Any]]:
    return json.loads(await whole(engine, sql))["rows"]

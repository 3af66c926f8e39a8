"""Runs each query in a process of its own. The event loop fetches the rows.

    loop      query ─▶ task ────────────────────────────────────────────────▶ chunks ─▶ client
    process              plan ─▶ scan: wait for rows ─▶ … ─▶ encode ─▶ wait for room ─┘
    loop                          RowScan.next_rows ─┘

Planning, joining and encoding may take long, and some joins cannot be interrupted. So DataFusion
runs in another process (`query_process`), which the node ends if the client disconnects. A task
exchanges messages with that process (`query_run`).

These are limited: the number of queries at a time, the time and the rows between two chunks, the
chunks that wait for a slow client, and the memory of all queries (`QueryResources`).
"""

from __future__ import annotations

import asyncio
import pickle
from collections.abc import AsyncGenerator, Sequence

from restate_node.installation import Extra
from restate_node.roles.admin.sql.errors import NoSqlEngine, TooManyQueries
from restate_node.roles.admin.sql.query_child import Query
from restate_node.roles.admin.sql.query_process import QueryProcesses
from restate_node.roles.admin.sql.query_run import QueryLimits, QueryRun
from restate_node.roles.admin.sql.rate_limit import QueryRateLimit
from restate_node.roles.admin.sql.result_types import ResultFormat
from restate_node.roles.admin.sql.sources import MissingNode, RowSource
from restate_node.runtime.memory_budget import MemoryBudget
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.types.sql_table import SqlTable, by_name


class QueryResources:
    """The processes and memory that all query engines of a node share.

    Each query may use `process_bytes_max`, and at most `queries_max` queries run at a time.
    """

    def __init__(
        self,
        tasks: TaskCenter,
        processes: QueryProcesses | None,
        process_bytes_max: int,
        queries_max: int,
        rate: QueryRateLimit | None = None,
    ) -> None:
        self.tasks = tasks
        self.rate = rate
        self.processes = processes
        """The pool of query processes. None on a machine that cannot run the SQL engine."""
        self.process_bytes_max = process_bytes_max
        self.slots = asyncio.Semaphore(queries_max)
        self.large_rows = MemoryBudget(0)
        """Admits large rows one scan at a time: a budget of 0 bytes, which one holder may
        exceed."""
        self.refusal = (
            "other queries use the memory that this node has for them: try again later"
            if queries_max
            else "this node has too little memory for queries: ask another one"
        )
        """The error for a query that has waited too long."""


class QueryEngine:
    """Queries over the tables of one catalog."""

    def __init__(
        self,
        tables: Sequence[SqlTable],
        source: RowSource,
        resources: QueryResources,
        limits: QueryLimits | None = None,
    ) -> None:
        self.is_installed = Extra.SQL.is_installed
        self._tables = by_name(tables)
        self._pickled_tables = pickle.dumps(tuple(tables), pickle.HIGHEST_PROTOCOL)
        self._source = source
        self._resources = resources
        self._limits = limits or QueryLimits()
        self._slots = asyncio.Semaphore(self._limits.queries_max)

    async def query(
        self, sql: str, form: ResultFormat, missing: list[MissingNode] | None = None
    ) -> AsyncGenerator[bytes]:
        """Yield the answer in chunks. Close the generator when done. Raises QueryError: before the
        first chunk if the query is wrong, later if rows cannot be read. At the end, `missing`
        contains the nodes whose rows are not in the answer.
        """
        resources = self._resources
        if not self.is_installed or resources.processes is None:
            raise NoSqlEngine
        query = Query(sql, form, self._pickled_tables, resources.process_bytes_max)
        run = QueryRun(query, self._tables, self._source, self._limits)
        await self._take_slot()
        task = resources.tasks.spawn(TaskKind.REQUEST, "query", run.run(resources.processes))
        task.add_done_callback(lambda _: self._end(run))
        try:
            while (chunk := await run.next_chunk()) is not None:
                yield chunk
        finally:
            task.cancel()
        if missing is not None:
            missing += run.missing

    async def _take_slot(self) -> None:
        """Wait for a slot to run a query. Raises TooManyQueries. Cancellation-safe."""
        text = f"{self._limits.queries_max} queries are running already: try again later"
        try:
            async with asyncio.timeout(self._limits.wait_s):
                await self._slots.acquire()
                text = self._resources.refusal
                try:
                    await self._resources.slots.acquire()
                except asyncio.CancelledError:
                    self._slots.release()
                    raise
        except TimeoutError:
            raise TooManyQueries(text) from None

    def _end(self, run: QueryRun) -> None:
        run.end()
        self._resources.slots.release()
        self._slots.release()

"""One query, from the node's side: a task that talks to the query's process.

    process ─▶ bytes       ─▶ wait for room ─▶ chunks ─▶ client
               RowsWanted  ─▶ a task: RowScan.next_rows ─▶ Portion ─▶ process
               QueryDone   ─▶ the process is idle again

Each portion has its own task, because DataFusion scans several tables at a time, and one scan may
wait for memory that another holds.

Invariant: when `run` has ended, for any reason, the process is idle or ended, and all scans are
closed. To give up a query, cancel that task. `engine` starts it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec

from restate_node.roles.admin.sql.errors import QueryError, QueryFailed, QueryTooLarge
from restate_node.roles.admin.sql.query_child import Portion, Query, QueryDone, RowsWanted
from restate_node.roles.admin.sql.query_process import QueryProcesses, receive_message, send_message
from restate_node.roles.admin.sql.sources import MissingNode, RowScan, RowSource, RowsUnavailable
from restate_node.runtime.processes import Coprocess, ProcessEnded
from restate_node.runtime.task_center import task_group
from restate_node.types.sql_table import SqlTable

CHUNKS_MAX: Final = 4
"""The most chunks that wait for the client. If it is slow, the process waits."""


class QueryLimits(msgspec.Struct, frozen=True):
    """The limits for the queries of one catalog."""

    queries_max: int = 4
    wait_s: float = 10.0
    """How long a query waits for others to end."""
    deadline_s: float = 60.0
    """How long a query may go without progress: it gives no chunk, or its client takes none."""
    rows_max: int = 5_000_000
    """The rows that one query may read from all its tables together, without giving a chunk."""


class QueryRun:
    """One running query. One task calls `run`, and the client's task calls `next_chunk`."""

    def __init__(
        self, query: Query, tables: Mapping[str, SqlTable], source: RowSource, limits: QueryLimits
    ) -> None:
        self._query = query
        self._tables = tables
        self._source = source
        self._limits = limits
        self._chunks: asyncio.Queue[bytes | None] = asyncio.Queue()
        self._room = asyncio.Semaphore(CHUNKS_MAX)
        """The free places in `_chunks`. The end, None, needs no place."""
        self._sending = asyncio.Lock()
        self._scans: dict[int, RowScan] = {}
        self._rows = 0
        self._deadline: asyncio.Timeout | None = None
        self._unavailable: QueryError | None = None
        """Why rows could not be read. DataFusion's own error hides it."""
        self._error: QueryError | None = QueryFailed("the node has stopped the query: try again")
        """How the query ends. This one stays if the task is cancelled."""
        self.missing: list[MissingNode] = []
        """The nodes whose rows are not in the answer. Complete at the end."""

    async def next_chunk(self) -> bytes | None:
        """The next chunk, or None at the end. Raises QueryError."""
        chunk = await self._chunks.get()
        self._room.release()
        self._postpone_deadline()
        if chunk is None and self._error is not None:
            raise self._error
        return chunk

    def _postpone_deadline(self) -> None:
        if self._deadline is not None and not self._deadline.expired():
            self._deadline.reschedule(asyncio.get_running_loop().time() + self._limits.deadline_s)

    def end(self) -> None:
        """Mark the end of the chunks. Call it when the query's task has ended, or never began."""
        self._chunks.put_nowait(None)

    async def run(self, processes: QueryProcesses) -> None:
        """Run the query in one of these processes."""
        try:
            async with asyncio.timeout(self._limits.deadline_s) as self._deadline:
                error = await self._run_in(processes)
            self._error = error and (self._unavailable or error)
        except TimeoutError:
            limit = f"{self._limits.deadline_s:.0f} s"
            self._error = (
                QueryFailed(f"the client has read too little for {limit}: read the answer faster")
                if self._room.locked()
                else QueryTooLarge(f"the query took longer than {limit}: narrow it with where")
            )
        except OSError as error:
            self._error = QueryFailed(f"the process for the query cannot start: {error}")
        finally:
            self._deadline = None

    async def _run_in(self, processes: QueryProcesses) -> QueryError | None:
        process, done = await processes.take(), None
        try:
            done = await self._exchange(process)
        finally:
            for number in list(self._scans):  # a limit ends a scan before its last row
                self._close_scan(number)
            if not isinstance(done, QueryDone):
                await process.close()
        if not isinstance(done, QueryDone):
            text = "the query needed too much memory, or was stopped: narrow it with where"
            return QueryFailed(str(done)) if done and done.args else QueryTooLarge(text)
        processes.give_back(process)
        return done.error

    async def _exchange(self, process: Coprocess) -> QueryDone | ProcessEnded:
        """Serve the process until the query is done, or the process ends."""
        supplying: dict[int, asyncio.Task[None]] = {}
        async with task_group() as group:
            try:
                await send_message(process, self._query)
                while not isinstance(message := await receive_message(process), QueryDone):
                    if isinstance(message, RowsWanted):
                        supplying[message.scan] = group.create_task(self._supply(process, message))
                    else:
                        await self._pass_on(message)
                done = message
            except ProcessEnded as ended:
                done = ended
            async with self._sending:  # half a message would garble the next query
                for task in supplying.values():
                    task.cancel()
        return done

    async def _pass_on(self, chunk: bytes) -> None:
        """Queue a chunk for the client. That is progress, so the limits count from here."""
        await self._room.acquire()
        self._chunks.put_nowait(chunk)
        self._postpone_deadline()
        self._rows = 0

    async def _supply(self, process: Coprocess, wanted: RowsWanted) -> None:
        rows: list[list[Any]] | Exception | None
        try:
            rows = await self._next_rows(wanted)
        except RowsUnavailable as error:
            kind = QueryTooLarge if self._rows > self._limits.rows_max else QueryFailed
            rows, self._unavailable = error, kind(str(error))
        except Exception as error:  # the scan in the process raises it
            rows = error
        if not isinstance(rows, list):
            self._close_scan(wanted.scan)
        async with self._sending:
            with suppress(ProcessEnded):  # `_exchange` notices it, too
                await send_message(process, Portion(wanted.scan, rows))

    async def _next_rows(self, wanted: RowsWanted) -> list[list[Any]] | None:
        table, columns = self._tables[wanted.table], wanted.restriction.columns
        if wanted.scan not in self._scans:
            self._scans[wanted.scan] = self._source.open(table, wanted.restriction)
        scan = self._scans[wanted.scan]
        if (rows := await scan.next_rows()) is None:
            return None
        self._rows += len(rows)
        if self._rows > self._limits.rows_max:
            raise RowsUnavailable(
                f"the query reads more than {self._limits.rows_max} rows: "
                "narrow it with where, or ask for one key or invocation"
            )
        if scan.is_narrow or columns is None:
            return rows
        return table.narrowed(rows, table.ordered(columns))

    def _close_scan(self, number: int) -> None:
        if (scan := self._scans.pop(number, None)) is not None:
            self.missing += scan.missing
            scan.close()

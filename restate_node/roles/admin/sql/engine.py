"""Runs each query in a process of its own. The event loop fetches the rows.

    loop      query ─▶ thread ──────────────────────────────────────────────▶ chunks ─▶ client
    process              plan ─▶ scan: wait for rows ─▶ … ─▶ encode ─▶ wait for room ─┘
    loop                          RowScan.next_rows ─┘

Planning, joining and encoding may take long, and some joins cannot be interrupted. So DataFusion
runs in another process (`query_process`), which the node ends if the client disconnects. A thread
of the node exchanges messages with that process.

These are limited: the number of queries at a time, the time and the rows of each query, the chunks
that wait for a slow client, and the memory of all queries (`QueryMemory`).

Invariant: when a query has ended, for any reason, its process is idle or ended, and no thread or
task waits for it.
"""

from __future__ import annotations

import asyncio
import pickle
import threading
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator, Sequence
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from importlib.util import find_spec
from typing import Any, Final, TypeVar

from restate_node.roles.admin.sql.errors import (
    NoSqlEngine,
    QueryError,
    QueryFailed,
    TooManyQueries,
)
from restate_node.roles.admin.sql.forms import ResultFormat
from restate_node.roles.admin.sql.query_child import Query
from restate_node.roles.admin.sql.query_process import QueryProcess, give_back, take_process
from restate_node.roles.admin.sql.sources import (
    Missing,
    Restriction,
    RowScan,
    RowSource,
    RowsUnavailable,
)
from restate_node.runtime.memory_budget import MemoryBudget
from restate_node.types.introspection import SqlTable

SQL_PACKAGES: Final = ("datafusion", "pyarrow")
"""Large packages that only nodes with the role admin need. An installation may leave them out."""

CHUNKS_MAX: Final = 4
"""The chunks that wait for the client. If it is slow, the thread waits."""

Result = TypeVar("Result")


@dataclass(frozen=True, slots=True)
class QueryLimits:
    """The limits for the queries of one catalog."""

    queries_max: int = 4
    wait_s: float = 10.0
    """How long a query waits for others to end."""
    deadline_s: float = 60.0
    """The time for a query, from its start to the last chunk."""
    rows_max: int = 5_000_000
    """The rows that one query may read from all its tables together."""


class QueryMemory:
    """The memory for the queries of all engines: `process_bytes_max` for each, and `queries_max` at
    a time.
    """

    def __init__(self, process_bytes_max: int, queries_max: int) -> None:
        self.process_bytes_max = process_bytes_max
        self.places = asyncio.Semaphore(queries_max)
        self.large_rows = MemoryBudget(0)
        """A budget of 0 bytes. One scan at a time may exceed it."""
        self.refusal = (
            "other queries use the memory that this node has for them: try again later"
            if queries_max
            else "this node has too little memory for queries: ask another one"
        )
        """The error for a query that has waited too long."""


class _End(Enum):
    """Marks the end of the chunks."""

    END = 0


def has_sql_packages() -> bool:
    """Whether the packages for SQL are installed. Does not import them."""
    return all(find_spec(package) is not None for package in SQL_PACKAGES)


class QueryEngine:
    """Queries over the tables of one catalog."""

    def __init__(
        self,
        tables: Sequence[SqlTable],
        source: RowSource,
        memory: QueryMemory,
        limits: QueryLimits | None = None,
    ) -> None:
        self._is_installed = has_sql_packages()
        self._tables = tuple(tables)
        self._pickled_tables = pickle.dumps(self._tables, pickle.HIGHEST_PROTOCOL)
        self._source = source
        self._memory = memory
        self._limits = limits or QueryLimits()
        self._places = asyncio.Semaphore(self._limits.queries_max)

    async def query(
        self, sql: str, form: ResultFormat, missing: list[Missing] | None = None
    ) -> AsyncGenerator[bytes]:
        """Yield the answer in chunks. Close the generator when done. Raises QueryError: before the
        first chunk if the query is wrong, later if rows cannot be read. At the end, `missing`
        contains the nodes whose rows are not in the answer.
        """
        if not self._is_installed:
            raise NoSqlEngine
        await self._take_place()
        query = Query(sql, form, self._pickled_tables, self._memory.process_bytes_max)
        missing = [] if missing is None else missing
        run = _Run(query, missing, self._tables, self._source, self._limits)
        run.start(on_end=self._free_place)
        try:
            while (chunk := await run.next_chunk()) is not None:
                yield chunk
        finally:
            run.give_up()

    async def _take_place(self) -> None:
        """Raises TooManyQueries. Cancellation-safe."""
        text = f"{self._limits.queries_max} queries are running already: try again later"
        try:
            async with asyncio.timeout(self._limits.wait_s):
                await self._places.acquire()
                text = self._memory.refusal
                try:
                    await self._memory.places.acquire()
                except asyncio.CancelledError:
                    self._places.release()
                    raise
        except TimeoutError:
            raise TooManyQueries(text) from None

    def _free_place(self) -> None:
        self._memory.places.release()
        self._places.release()


class _Run:
    """One running query. The loop creates it; `_work` and the methods that it calls run in a
    thread.
    """

    def __init__(
        self,
        query: Query,
        missing: list[Missing],
        tables: Sequence[SqlTable],
        source: RowSource,
        limits: QueryLimits,
    ) -> None:
        self._query = query
        self._missing = missing
        self._tables = tables
        self._source = source
        self._limits = limits
        self._loop = asyncio.get_running_loop()
        self._deadline = self._loop.time() + limits.deadline_s
        self._chunks: asyncio.Queue[bytes | QueryError | _End] = asyncio.Queue()
        self._room = threading.Semaphore(CHUNKS_MAX)
        """The free places in `_chunks`."""
        self._given_up = False
        self._process: QueryProcess | None = None
        self._process_lock = threading.Lock()
        self._too_late = self._loop.call_at(self._deadline, self.give_up)
        """Ends the query also if the client does not read the answer."""
        self._waiting: set[Future[Any]] = set()
        """DataFusion may scan several tables at a time."""
        self._rows = 0
        self._failure: QueryError | None = None
        """The reason why rows could not be read. DataFusion's own error hides it."""

    # ------------------------------------------------------------ the loop

    def start(self, on_end: Callable[[], None]) -> None:
        def work() -> None:
            self._work()
            with suppress(RuntimeError):  # the loop is closed: no query waits for a place
                self._loop.call_soon_threadsafe(on_end)

        threading.Thread(target=work, name="query", daemon=True).start()

    async def next_chunk(self) -> bytes | None:
        """The next chunk, or None at the end. Raises QueryError."""
        try:
            async with asyncio.timeout_at(self._deadline):
                chunk = await self._chunks.get()
        except TimeoutError:
            raise QueryFailed(
                f"the query took longer than {self._limits.deadline_s:.0f} s: narrow it with where"
            ) from None
        self._room.release()
        if isinstance(chunk, QueryError):
            raise chunk
        return None if isinstance(chunk, _End) else chunk

    def give_up(self) -> None:
        """End the query, because the client no longer wants its answer. Idempotent."""
        self._too_late.cancel()
        with self._process_lock:
            self._given_up = True
            if self._process is not None:
                self._process.kill()
        self._room.release()  # wakes the thread if it waits in `_deliver`
        self._stop_waiting()

    def _stop_waiting(self) -> None:
        for future in list(self._waiting):
            future.cancel()

    # ------------------------------------------------------------ the thread

    def _work(self) -> None:
        try:
            for chunk in self._encoded():
                self._deliver(chunk)
            self._deliver(_End.END)
        except CancelledError:
            return  # given up
        except Exception as error:
            self._report(error)

    def _encoded(self) -> Iterator[bytes]:
        process = take_process()
        try:
            self._use(process)
            yield from process.answer(self._query, self._read, self._stop_waiting)
        finally:
            self._use(None)
            give_back(process)

    def _use(self, process: QueryProcess | None) -> None:
        """Let `give_up` end this process. Raises CancelledError if it was called already."""
        with self._process_lock:
            self._process = process
            if process is not None and self._given_up:
                raise CancelledError

    def _read(self, name: str, restriction: Restriction) -> Iterator[list[list[Any]]]:
        table = next(table for table in self._tables if table.name == name)
        columns = None
        if restriction.columns is not None:
            columns = table.ordered(restriction.columns)
        scan: RowScan | None = None
        try:
            scan = self._source.open(table, restriction)
            while (rows := self._wait(scan.next_rows())) is not None:
                self._rows += len(rows)
                if self._rows > self._limits.rows_max:
                    raise RowsUnavailable(
                        f"the query reads more than {self._limits.rows_max} rows: "
                        "narrow it with where, or ask for one key or invocation"
                    )
                yield rows if scan.is_narrow else table.narrowed(rows, columns)
                del rows  # they may be large
        except RowsUnavailable as error:
            self._failure = QueryFailed(str(error))
            raise
        finally:  # also of a scan that a limit has ended
            if scan is not None:
                self._missing.extend(scan.missing)
                with suppress(RuntimeError):  # the loop is closed
                    self._loop.call_soon_threadsafe(scan.close)

    def _deliver(self, chunk: bytes | QueryError | _End) -> None:
        """Queue a chunk. Blocks while the queue is full. Raises CancelledError after `give_up`."""
        self._room.acquire()
        if self._given_up:
            raise CancelledError
        try:
            self._loop.call_soon_threadsafe(self._chunks.put_nowait, chunk)
        except RuntimeError:  # the loop is closed
            raise CancelledError from None

    def _wait(self, coroutine: Coroutine[Any, Any, Result]) -> Result:
        """Run the coroutine on the loop, and wait. Raises CancelledError if the query is over."""
        if self._given_up or self._loop.is_closed():
            coroutine.close()  # a loop that is about to end would never get to it
            raise CancelledError
        future = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        self._waiting.add(future)
        if self._given_up:  # seen here, or give_up sees the future
            future.cancel()
        try:
            return future.result()
        finally:
            self._waiting.discard(future)

    def _report(self, error: Exception) -> None:
        failure = self._failure or error
        if not isinstance(failure, QueryError):
            failure = QueryFailed(f"{type(failure).__name__}: {failure}")
        with suppress(CancelledError):  # given up
            self._deliver(failure)

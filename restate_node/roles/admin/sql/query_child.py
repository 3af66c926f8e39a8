"""The program of the process that runs queries. It uses DataFusion, and no part of a node.

    node    Query ──▶            Portion ──▶              Portion ──▶
    child            plan ─▶ ◀── Wanted     … ─▶ ◀── Wanted          encode ─▶ ◀── bytes … ◀── Done

It runs one query at a time. The node ends the process if the client disconnects, because some joins
compute for minutes and cannot be interrupted. The process ends with the node.

Messages are pickled. Those to the node begin with their length, because its loop cannot wait inside
`pickle.load`.
"""

from __future__ import annotations

import itertools
import os
import pickle
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from queue import SimpleQueue
from typing import Any, BinaryIO, Final, TypeAlias

import msgspec

from restate_node.roles.admin.sql.errors import QueryError, QueryFailed
from restate_node.roles.admin.sql.result_types import ResultFormat
from restate_node.roles.admin.sql.sources import Restriction
from restate_node.runtime.fatal_signals import enable_faulthandler
from restate_node.types.sql_table import SqlTable

PIECE_BYTES_MAX: Final = 256 * 1024
"""The size of a chunk of the answer. The node holds only a few chunks, even if rows are large."""
LENGTH_BYTES: Final = 4
_OVER: Final = "the query is over"


class Query(msgspec.Struct, frozen=True):
    """Sent to the child: run this query."""

    sql: str
    form: ResultFormat
    tables: bytes
    """A pickled `Sequence[Table]`. Many queries have the same one, and unpickling is slow."""
    process_bytes_max: int
    """The memory limit of the process. If the query exceeds it, only this process ends."""


class RowsWanted(msgspec.Struct, frozen=True):
    """Sent to the node: send the next rows of a scan. The first message begins the scan."""

    scan: int
    table: str
    restriction: Restriction


class Portion(msgspec.Struct, frozen=True):
    """Sent to the child: the rows, None at the end, or the exception of the scan."""

    scan: int
    rows: list[list[Any]] | Exception | None


class QueryDone(msgspec.Struct, frozen=True):
    """Sent to the node after the last chunk of the answer."""

    error: QueryError | None = None


ToNode: TypeAlias = RowsWanted | bytes | QueryDone


class _Child:
    """The query process. Its main thread receives messages, and a second thread runs queries."""

    def __init__(self, receiving: BinaryIO, sending: BinaryIO) -> None:
        self._receiving = receiving
        self._sending = sending
        self._lock = threading.Lock()
        self._running: Query | None = None
        self._numbers = itertools.count()
        self._portions: dict[int, SimpleQueue[list[list[Any]] | Exception | None]] = {}

    def run(self) -> None:
        """Serve until the node closes the socket."""
        # Under the limit of memory, a new thread may get no stack. So one serves all queries.
        queries = SimpleQueue[Query]()
        threading.Thread(target=self._answer_each, args=(queries,), daemon=True).start()
        with suppress(EOFError, OSError, pickle.UnpicklingError):
            while True:
                match pickle.load(self._receiving):
                    case Query() as query:
                        self._running = query
                        _limit_memory(query.process_bytes_max)
                        queries.put(query)
                    case Portion(scan, rows) if portions := self._portions.get(scan):
                        portions.put(rows)
                    case _:
                        pass  # rows of a scan that has ended

    def _answer_each(self, queries: SimpleQueue[Query]) -> None:
        """Run each query in turn.

        If a query's final message cannot be sent, the process exits, which tells the node of the
        failure.
        """
        try:
            while True:
                self._answer(queries.get())
        finally:
            os._exit(1)

    def _answer(self, query: Query) -> None:
        from restate_node.roles.admin.sql.formats import encode
        from restate_node.roles.admin.sql.session import run_query

        error = None
        try:
            tables, bytes_max = _tables(query.tables), query.process_bytes_max
            answer = run_query(query.sql, tables, partial(self._read, query), bytes_max)
            for chunk in encode(answer, query.form):
                for start in range(0, len(chunk), PIECE_BYTES_MAX):
                    self._send(query, chunk[start : start + PIECE_BYTES_MAX])
        except QueryError as known:
            error = known
        except Exception as unknown:
            error = QueryFailed(f"{type(unknown).__name__}: {unknown}")
        self._send(query, QueryDone(error))

    def _read(
        self, query: Query, table: SqlTable, restriction: Restriction
    ) -> Iterator[list[list[Any]]]:
        scan, portions = next(self._numbers), SimpleQueue[list[list[Any]] | Exception | None]()
        self._portions[scan] = portions
        try:
            while True:
                self._send(query, RowsWanted(scan, table.name, restriction))
                rows = portions.get()
                if isinstance(rows, Exception):
                    raise rows
                if rows is None:
                    return
                yield rows
        finally:
            del self._portions[scan]

    def _send(self, query: Query, message: ToNode) -> None:
        """Send to the node. Raises QueryFailed if the query is done: its scans may outlive it."""
        pickled = pickle.dumps(message, pickle.HIGHEST_PROTOCOL)
        with self._lock:
            if query is not self._running:
                raise QueryFailed(_OVER)
            if isinstance(message, QueryDone):
                self._running = None
                for portions in list(self._portions.values()):
                    portions.put(QueryFailed(_OVER))
            self._sending.write(len(pickled).to_bytes(LENGTH_BYTES) + pickled)
            self._sending.flush()


@lru_cache(maxsize=2)
def _tables(pickled: bytes) -> Sequence[SqlTable]:
    return pickle.loads(pickled)


def _limit_memory(bytes_max: int) -> None:
    if sys.platform == "linux":  # macOS refuses a limit below its large first address space.
        import resource

        hard = resource.getrlimit(resource.RLIMIT_DATA)[1]
        allowed = bytes_max if hard == resource.RLIM_INFINITY else min(bytes_max, hard)
        resource.setrlimit(resource.RLIMIT_DATA, (allowed, hard))


def main() -> None:
    """Talk with the node over standard input, which is a socket. Output goes to the log."""
    enable_faulthandler()
    sending = os.fdopen(os.dup(0), "wb")
    os.dup2(2, 1)
    _Child(sys.stdin.buffer, sending).run()
    os._exit(0)  # a query may still be computing


if __name__ == "__main__":
    # Under its own name: the node would not find the classes of `__main__`.
    from restate_node.roles.admin.sql import query_child

    query_child.main()

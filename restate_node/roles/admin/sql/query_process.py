"""The node's side of the processes that run queries. `query_child` is their program.

To cancel a query, the node ends its process. A process whose query is complete runs the next one,
because loading DataFusion takes a second.
"""

from __future__ import annotations

import atexit
import os
import pickle
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import CancelledError
from contextlib import closing, suppress
from queue import SimpleQueue
from typing import Any, Final, cast

from restate_node.roles.admin.sql.errors import QueryFailed
from restate_node.roles.admin.sql.query_child import Portion, Query, QueryDone, RowsWanted, ToNode
from restate_node.roles.admin.sql.sources import Restriction

SPARE_S: Final = 10.0
"""One idle process always waits for the next query. Others wait this long, because web pages send
several queries at once, every few seconds.
"""
_PROGRAM: Final = "restate_node.roles.admin.sql.query_child"

_FRUGAL: Final = {"ARROW_DEFAULT_MEMORY_POOL": "system", "TOKIO_WORKER_THREADS": "2"}
"""Variables for the libraries. Without them, the libraries reserve 128 MiB, and a stack for each
processor, and all of that counts against the memory limit of the process.
"""

ReadNamed = Callable[[str, Restriction], Iterator[list[list[Any]]]]
"""Reads the rows of the table with this name. It blocks the thread."""


class QueryProcess:
    """One process. One thread reads its answers; any thread may `kill` it."""

    def __init__(self) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-m", _PROGRAM],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={**os.environ, **_FRUGAL},
            start_new_session=True,  # Ctrl-C is for the node
        )
        self._lock = threading.Lock()
        self.is_idle = True
        """Whether it can run a query."""

    def answer(
        self, query: Query, read: ReadNamed, stop_reading: Callable[[], None]
    ) -> Iterator[bytes]:
        """Run a query, and yield the chunks of the answer. Raises QueryError."""
        self.is_idle = False
        scans: dict[int, _Scan] = {}
        try:
            self._send(query)
            while not isinstance(message := self._receive(), QueryDone):
                if isinstance(message, bytes):
                    yield message
                    continue
                if message.scan not in scans:
                    scans[message.scan] = _Scan(message, read, self._send)
                scans[message.scan].wanted.put(True)
            self.is_idle = True
        except (EOFError, OSError, pickle.UnpicklingError):
            text = "the query needed too much memory, or was stopped: narrow it with where"
            raise QueryFailed(text) from None
        finally:
            stop_reading()
            for scan in scans.values():
                scan.wanted.put(False)
                scan.join()
        if message.error is not None:
            raise message.error

    @property
    def is_alive(self) -> bool:
        """Whether the process is running."""
        return self._process.poll() is None

    def kill(self) -> None:
        """End the process at once. Idempotent."""
        self._process.kill()

    def close(self) -> None:
        """End the process, and wait until it has ended."""
        assert self._process.stdin is not None and self._process.stdout is not None
        self.kill()
        with suppress(OSError):
            self._process.stdin.close()
        self._process.wait()
        self._process.stdout.close()

    def _send(self, message: Query | Portion) -> None:
        assert self._process.stdin is not None
        with self._lock:
            pickle.dump(message, self._process.stdin, pickle.HIGHEST_PROTOCOL)
            self._process.stdin.flush()

    def _receive(self) -> ToNode:
        assert self._process.stdout is not None
        return cast("ToNode", pickle.load(self._process.stdout))


class _Scan(threading.Thread):
    """Reads one table for a query; several may be read at a time."""

    def __init__(self, first: RowsWanted, read: ReadNamed, send: Callable[[Portion], None]) -> None:
        super().__init__(name="scan of a query", daemon=True)
        self.wanted: SimpleQueue[bool] = SimpleQueue()
        """True for each portion, False at the end."""
        self._first = first
        self._read = read
        self._send = send
        self.start()

    def run(self) -> None:
        rows: list[list[Any]] | Exception | None
        with suppress(CancelledError, OSError), closing(self._portions()) as portions:
            while self.wanted.get():
                try:
                    rows = next(portions, None)
                except Exception as error:
                    if isinstance(error, CancelledError):
                        return
                    rows = error
                self._send(Portion(self._first.scan, rows))
                rows = None  # they may be large

    def _portions(self) -> Any:
        return self._read(self._first.table, self._first.restriction)


# ---------------------------------------------------------------- those that are idle

_idle: list[QueryProcess] = []
_spare_timers: dict[QueryProcess, threading.Timer] = {}
_idle_lock = threading.Lock()


def take_process() -> QueryProcess:
    """Return an idle process, or start a new one."""
    with _idle_lock:
        while _idle:
            process = _idle.pop()
            if timer := _spare_timers.pop(process, None):
                timer.cancel()
            if process.is_alive:
                return process
            process.close()
    return QueryProcess()


def give_back(process: QueryProcess, spare_s: float = SPARE_S) -> None:
    """Keep the process for the next query if it is idle. Otherwise end it."""
    if not process.is_idle:
        process.close()
        return
    with _idle_lock:
        for spare in set(_idle).difference(_spare_timers):
            timer = _spare_timers[spare] = threading.Timer(spare_s, _end_spare, [spare])
            timer.daemon = True
            timer.start()
        _idle.append(process)


def _end_spare(process: QueryProcess) -> None:
    with _idle_lock:
        if _spare_timers.pop(process, None) is None:
            return  # A query has just taken it.
        _idle.remove(process)
    process.close()


@atexit.register
def _end_idle() -> None:
    while _idle:
        _idle.pop().close()

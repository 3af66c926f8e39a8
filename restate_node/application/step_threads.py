"""The threads of plain `def` steps, in the blocking form.

Invariant: a step that waits for a call does not count as running. The steps of its callee may be in
the queue, and would otherwise wait for it forever.
"""

from __future__ import annotations

import os
import threading
from collections import deque
from collections.abc import Callable, Generator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

THREADS_MIN: Final = min(32, (os.cpu_count() or 1) + 4)
"""As in the pool of a loop."""
CALLS_MAX: Final = 256
"""The most calls for which the attempts of a process wait in threads."""
NAME: Final = "restate_node step"


class StepThreads(Executor):
    """A pool for steps. It goes on after Python has closed all pools at the end of a program."""

    def __init__(self, attempts_max: int | None) -> None:
        self._free = max(THREADS_MIN, attempts_max or 0)
        """How many more threads may take steps. Negative for a while after a call has returned."""
        self._pool = ThreadPoolExecutor(self._free + CALLS_MAX, NAME)
        self._queued = deque[tuple[Future[Any], Callable[[], Any]]]()
        self._lock = threading.Lock()

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        result = Future[Any]()
        self._queued.append((result, partial(fn, *args, **kwargs)))
        self._start_thread()
        return result

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        self._pool.shutdown(wait)

    @contextmanager
    def with_one_more(self) -> Generator[None]:
        """Let one further step run within the block."""
        with self._lock:
            self._free += 1
        try:
            self._start_thread()
            yield
        finally:
            with self._lock:
                self._free -= 1

    def _start_thread(self) -> None:
        with self._lock:
            if self._free <= 0 or not self._queued:
                return
            self._free -= 1
        try:
            self._pool.submit(self._run_steps)
        except RuntimeError:
            threading.Thread(target=self._run_steps, name=NAME, daemon=True).start()

    def _run_steps(self) -> None:
        while True:
            with self._lock:
                if self._free < 0 or not self._queued:
                    self._free += 1
                    return
                result, step = self._queued.popleft()
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(step())
                except BaseException as error:
                    result.set_exception(error)

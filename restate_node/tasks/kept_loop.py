"""Event loops that outlast a job, for the async jobs that cannot run on the worker's loop.

A global client, such as an `httpx.AsyncClient`, keeps connections that belong to one loop. With a
new loop for each job, the next job would send its request, and then fail.

    a job in a reused process                   `ProcessLoop`
    an async task behind a plain decorator      `run_on_kept_loop`
    an async task of Django                     `kept_loop_in_thread`

A loop serves one job at a time. These jobs may block it, also to wait for each other. So a job that
finds the kept loop in use gets a new one.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Coroutine, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import copy_context
from typing import Any, Final, TypeAlias

from restate_node.tasks.node_access import is_virtual

Work: TypeAlias = Coroutine[Any, Any, object]

LAST_TURNS: Final = 8

_idle: Final[dict[int, asyncio.Runner]] = {}
"""By the id of the process, because a fork must not use the loop of its parent."""


class ProcessLoop:
    """Runs one job at a time in the calling thread."""

    def __init__(self) -> None:
        self._runner = _new_runner()
        self.is_closed = False
        """Then global clients may have lost their connections, so no further job should run."""

    def run(self, work: Work) -> object:
        """As `asyncio.run`, but the loop stays unless the job leaves tasks. Its threads end."""
        loop = self._runner.get_loop()
        with ThreadPoolExecutor() as threads:
            loop.set_default_executor(threads)
            try:
                return self._runner.run(work, context=copy_context())
            finally:
                if _has_left_tasks(loop):
                    self.is_closed = True
                    self._runner.close()


def run_on_kept_loop(work: Work) -> object:
    """As `asyncio.run`, but the next job may get the same loop."""
    with _keeping(_take()) as runner:
        return runner.run(work, context=copy_context())


@contextmanager
def kept_loop_in_thread() -> Generator[asyncio.AbstractEventLoop]:
    """A loop that another thread runs until the block ends. The next job may get it, too."""
    runner = _take()
    loop = runner.get_loop()

    def run() -> None:
        with _keeping(runner):
            loop.run_forever()

    with ThreadPoolExecutor(1) as thread:
        thread.submit(run)
        try:
            yield loop
        finally:
            with suppress(RuntimeError):  # A `SystemExit` in one of its tasks has closed it.
                loop.call_soon_threadsafe(loop.stop)


def _take() -> asyncio.Runner:
    return _idle.pop(os.getpid(), None) or _new_runner()


@contextmanager
def _keeping(runner: asyncio.Runner) -> Generator[asyncio.Runner]:
    """After the block, keep the loop. If the job has left tasks, they and their loop end."""
    try:
        yield runner
    finally:
        may_stay = not (is_virtual() or _has_left_tasks(runner.get_loop()))
        if not may_stay or _idle.setdefault(os.getpid(), runner) is not runner:
            runner.close()


def _has_left_tasks(loop: asyncio.AbstractEventLoop) -> bool:
    """Tasks that end at once do not count. asyncio makes one for each unfinished generator."""
    for _ in range(LAST_TURNS):
        loop.call_soon(loop.stop)
        loop.run_forever()
    return bool(asyncio.all_tasks(loop))


def _new_runner() -> asyncio.Runner:
    """With a factory, the loop does not become the thread's, where other jobs would find it."""
    return asyncio.Runner(loop_factory=asyncio.new_event_loop)

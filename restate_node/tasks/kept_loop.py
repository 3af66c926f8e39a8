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
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import copy_context
from functools import partial
from typing import Any, Final, TypeAlias
from weakref import WeakSet, ref

from restate_node.tasks.node_access import is_virtual

Work: TypeAlias = Coroutine[Any, Any, object]

TURNS: Final = 8
"""The number of loop turns within which work that waits for nothing has ended."""

_idle: Final[dict[int, asyncio.Runner]] = {}
"""The kept loop, by process id: a fork must not use the loop of its parent."""
_spent: Final = WeakSet[asyncio.AbstractEventLoop]()
"""The loops on which a job has left tasks. A global client may have needed those tasks."""


class ProcessLoop:
    """Runs one job at a time in the calling thread."""

    def __init__(self) -> None:
        self._runner = _new_runner()
        self.is_closed = False
        """Whether the loop was closed. Global clients may then have lost their connections, so no
        further job should run."""

    def run(self, work: Work) -> object:
        """Run a job as `asyncio.run` does, and end its threads.

        It also waits for the threads that the job has given up: only the job's time limit can end
        them. The loop is kept for the next job, unless this job leaves tasks behind.
        """
        try:
            return self._runner.run(complete(work, ends_threads=True), context=copy_context())
        finally:
            if _has_left_tasks(self._runner.get_loop()):
                self.is_closed = True
                self._runner.close()


async def complete(work: Work, *, ends_threads: bool = False) -> object:
    """Await a job on a kept loop, and end it as `asyncio.run` would: cancel and await the tasks
    that it leaves, and wait for its work in the executor.

    Only with `ends_threads` does it wait for work that the job has given up, as at a timeout.
    """
    loop = asyncio.get_running_loop()
    loop.set_default_executor(threads := _JobExecutor())
    await _catch_up()  # A peer may have closed a connection since the last job.
    try:
        return await work
    finally:
        given_up = set[Future[Any]]()
        with suppress(asyncio.CancelledError):  # A `SystemExit` in another task closes the loop.
            if threads.unfinished:
                await _catch_up()  # The job's last cancellations reach the executor.
            if not ends_threads:  # Read it now: the tasks that we cancel give up their work, too.
                given_up = set(threads.given_up)
            await _cancel_other_tasks()
        if awaited := threads.unfinished - given_up:
            await asyncio.wait(map(asyncio.wrap_future, awaited))
        threads.shutdown(wait=not given_up)
        if given_up:  # A loop that is not kept would join the threads of its executor.
            loop.set_default_executor(ThreadPoolExecutor())


def run_on_kept_loop(work: Work) -> object:
    """Run a coroutine to its end on an event loop that may be kept for the next job."""
    with _keeping(_take()) as runner:
        return runner.run(complete(work), context=copy_context())


@contextmanager
def kept_loop_in_thread() -> Generator[asyncio.AbstractEventLoop]:
    """A loop that another thread runs until the block ends. The next job may get it, too. Run
    the job there with `complete`.
    """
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
    """Yield the runner, and keep its loop for the next job after the block.

    If the job has left tasks behind, the loop is closed instead, which ends them.
    """
    try:
        yield runner
    finally:
        may_stay = not (is_virtual() or _has_left_tasks(runner.get_loop()))
        if not may_stay or _idle.setdefault(os.getpid(), runner) is not runner:
            runner.close()


def _has_left_tasks(loop: asyncio.AbstractEventLoop) -> bool:
    """Whether a job has left tasks on the loop. Tasks that end at once do not count."""
    if loop in _spent:
        return True
    if not asyncio.all_tasks(loop):
        return False
    for _ in range(TURNS):
        loop.call_soon(loop.stop)
        loop.run_forever()
    return bool(asyncio.all_tasks(loop))


class _JobExecutor(ThreadPoolExecutor):
    """An executor that tracks its unfinished work, so that the work can be awaited.

    The work may need the event loop, which `shutdown` would block.
    """

    def __init__(self) -> None:
        super().__init__(thread_name_prefix="asyncio")
        self.unfinished = set[Future[Any]]()
        self.given_up = WeakSet[Future[Any]]()
        """The work that had begun when its waiter was cancelled."""

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        self.unfinished.add(work := super().submit(fn, *args, **kwargs))
        work.add_done_callback(self.unfinished.discard)
        # A running future ignores `cancel`, and keeps no trace of it. The reference is weak,
        # because a cycle would keep the result in memory.
        work.cancel = partial(self._cancel, ref(work))
        return work

    def _cancel(self, reference: ref[Future[Any]]) -> bool:
        work = reference()
        assert work is not None, "the caller holds it"
        if not (is_cancelled := Future[Any].cancel(work)):
            self.given_up.add(work)
        return is_cancelled


async def _catch_up() -> None:
    for _ in range(TURNS):
        await asyncio.sleep(0)


async def _cancel_other_tasks() -> None:
    """Cancel and await the loop's other tasks, and report their errors."""
    await asyncio.sleep(0)  # asyncio closes each unfinished generator in a further task.
    if others := _other_tasks():
        await _catch_up()
        others = _other_tasks()
    if not others:
        return
    _spent.add(loop := asyncio.get_running_loop())
    for task in others:
        task.cancel()
    await asyncio.wait(others)
    for task in others:
        if not task.cancelled() and (error := task.exception()) is not None:
            message = "a task that a job has left has failed"
            loop.call_exception_handler({"message": message, "exception": error, "task": task})


def _other_tasks() -> set[asyncio.Task[Any]]:
    return asyncio.all_tasks() - {asyncio.current_task()}


def _new_runner() -> asyncio.Runner:
    """Create a runner whose loop does not become the thread's, where other jobs would find it."""
    return asyncio.Runner(loop_factory=asyncio.new_event_loop)

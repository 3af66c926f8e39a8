"""The threads of `def` steps, and of all else that handlers give to the default executor.

Each handler has its own queue, and a fair share of the threads. Only the loop uses this state.
If the program has given its loop a default executor, the threads are those of that executor. One of
them stays free for the program, unless it is the only one.

Invariant: a step that waits for a call does not count as running. The steps of its callee may be in
the queue, and would otherwise wait for it forever. The same holds for a thread that has handed a
coroutine to the loop, if that coroutine needs a thread, as for the look-up of a name.

Drives `protocol.workers.backpressure`.
"""

from __future__ import annotations

import asyncio
import gc
import os
import sys
import threading
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Generator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from functools import lru_cache, partial
from typing import Any, Final

from restate_node.protocol.workers.backpressure import free_threads

THREADS_MIN: Final = min(32, (os.cpu_count() or 1) + 4)
"""The least size of the pool: that of an event loop's default executor."""
CALLS_MAX: Final = 256
"""The most calls for which the attempts of a process wait in threads."""
NAME: Final = "restate_node step"

IS_FROM_THREAD: Final = ContextVar("is from thread", default=False)
"""True in a thread of this pool, and so in each coroutine that the thread hands to the loop."""

unfinished: Final = set[Future[Any]]()
"""The jobs of this process that have a thread. Python waits for them at its exit."""
os.register_at_fork(after_in_child=unfinished.clear)


class Job:
    """Work for a thread. Cancelling `result` withdraws it, unless it has begun."""

    thread: Future[Any] | None = None
    """The future of the job's thread. None while the job is queued."""
    queued_s = 0.0
    waited_s = 0.0

    def __init__(self, work: Callable[[], Any], on_end: Callable[[Job], None]) -> None:
        """Create a job for `work`. `on_end` is called when it is withdrawn, or its thread ends."""
        self._work = work
        self._loop = asyncio.get_running_loop()
        self.at_end = [on_end]
        self.result: asyncio.Future[Any] = self._loop.create_future()

    def run_in(self, executor: Executor) -> None:
        """Start the job in the executor. Raises RuntimeError if the executor is closed."""
        self.follow(executor.submit(self._work))

    def follow(self, thread: Future[Any]) -> None:
        self.thread = thread
        unfinished.add(thread)
        # A future keeps its callbacks, so the bound method would form a reference cycle.
        once = [self._thread_ended]
        thread.add_done_callback(lambda ended: once.pop()(ended))

    def withdraw(self, _: object = None) -> None:
        if self.thread is None:
            self._end()
        else:
            self.thread.cancel()

    def _thread_ended(self, thread: Future[Any]) -> None:
        unfinished.discard(thread)
        with suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self._take_outcome, thread)

    def _take_outcome(self, thread: Future[Any]) -> None:
        if thread.cancelled() or self.result.done():
            self.result.cancel()
        elif (error := thread.exception()) is None:
            self.result.set_result(thread.result())
        else:
            self.result.set_exception(error)
        self._end()

    def _end(self) -> None:
        while self.at_end:
            self.at_end.pop()(self)


class StepThreadPool:
    """The thread pool for the steps of one process, with a queue for each handler."""

    def __init__(self, concurrency: int | None) -> None:
        self._loop = asyncio.get_running_loop()
        self._has_concurrency = concurrency is not None
        self._size = max(THREADS_MIN, concurrency or 0)
        self._extra = 0
        """The number of further threads: one for each step that waits for a call."""
        self._executor: Executor | None = None
        """The program's own executor, if it has set one. That executor cannot grow."""
        self._in_executor: set[Job] = set()
        self._pool = _ShutdownSafePool(sys.maxsize, NAME)
        self.busy = Counter[str]()
        self._running: dict[Job, str] = {}
        self._queues: dict[str, OrderedDict[Job, None]] = {}
        """The waiting jobs of each handler. No queue is empty."""
        self._for_threads = deque[tuple[str, Job]]()
        """The waiting jobs of `submit_for_thread`. They wait only while `CALLS_MAX` of them run."""
        self._running_for_threads = 0
        self.on_free: Callable[[], None] = lambda: None
        """Runs when a thread may have become free, or a queue empty."""

    def submit(self, handler: str, job: Job) -> None:
        if not self._has_concurrency and (executor := _executor_of_program(self._loop)):
            self._executor = executor
            self._size = max(executor._max_workers - 1, 1)
        if handler not in self._queues and (len(self._running) < self._size or self.free(handler)):
            self._start(handler, job)
            return
        job.queued_s = asyncio.get_running_loop().time()
        self._queues.setdefault(handler, OrderedDict())[job] = None
        job.at_end.append(partial(self._withdrawn, handler))
        job.result.add_done_callback(job.withdraw)

    def submit_for_thread(self, handler: str, job: Job) -> None:
        """Run a job that another thread may be waiting for. It never queues behind steps."""
        job.result.add_done_callback(job.withdraw)
        self._for_threads.append((handler, job))
        self._start_for_threads()

    def has_queue(self, handler: str) -> bool:
        return handler in self._queues

    def free(self, handler: str) -> int:
        """How many more threads the handler may use now."""
        size, busy = self._size + self._extra, len(self._running)
        if self._executor is not None or not busy:
            return max(size - busy, 0)
        handlers = len({handler, *+self.busy, *self._queues})
        return free_threads(size, busy, self.busy[handler], handlers)

    def replace_thread(self, job: Job) -> None:
        """Stop counting this job's thread, so that another job can start.

        No effect if the job runs in the program's own executor.
        """
        if job not in self._in_executor:
            self._ended(job)

    @contextmanager
    def with_one_more(self) -> Generator[None]:
        """Raise the limit of concurrent step threads by one within the block."""
        self._extra += 1
        try:
            self._start_queued()
            yield
        finally:
            self._extra -= 1

    def close(self) -> None:
        self._pool.shutdown(wait=False)

    def _start(self, handler: str, job: Job) -> None:
        self.busy[handler] += 1
        self._running[job] = handler
        job.at_end.append(self._ended)
        if self._executor is not None and len(self._in_executor) < self._size:
            with suppress(RuntimeError):  # The program has closed it.
                job.run_in(self._executor)
                self._in_executor.add(job)
                return
        job.run_in(self._pool)

    def _start_for_threads(self) -> None:
        while self._for_threads and self._running_for_threads < CALLS_MAX:
            handler, job = self._for_threads.popleft()
            if not job.result.cancelled():
                self._running_for_threads += 1
                self._start(handler, job)
                loan = ExitStack()
                loan.enter_context(self.with_one_more())
                job.at_end.append(partial(self._ended_for_thread, loan))

    def _ended_for_thread(self, loan: ExitStack, _: Job) -> None:
        loan.close()
        self._running_for_threads -= 1
        self._start_for_threads()

    def _ended(self, job: Job) -> None:
        if (handler := self._running.pop(job, None)) is not None:
            self._in_executor.discard(job)
            self.busy[handler] -= 1
            self._start_queued()

    def _start_queued(self) -> None:
        while self._queues and self.free(handler := min(self._queues, key=self.busy.__getitem__)):
            self._queues[handler] = self._queues.pop(handler)  # Equally busy ones take turns.
            job = next(iter(self._queues[handler]))
            self._dequeue(handler, job)
            if not job.result.cancelled():
                job.waited_s = asyncio.get_running_loop().time() - job.queued_s
                self._start(handler, job)
        self.on_free()

    def _withdrawn(self, handler: str, job: Job) -> None:
        if job.thread is None:
            self._dequeue(handler, job)
            self.on_free()

    def _dequeue(self, handler: str, job: Job) -> None:
        if (queue := self._queues.get(handler)) is not None:
            queue.pop(job, None)
            if not queue:
                del self._queues[handler]


def _executor_of_program(loop: Any) -> Any:
    """The default executor that the program has set on the loop, or None if it has set none.

    No loop has a public way to get it. uvloop has no attribute for it, and gives the executor that
    it creates itself no name.
    """
    if hasattr(loop, "_default_executor"):
        pool = loop._default_executor
        return None if pool is None or pool._thread_name_prefix == "asyncio" else pool
    pools = (one for one in gc.get_referents(loop) if isinstance(one, ThreadPoolExecutor))
    return next(filter(_has_options, pools), None)


@lru_cache(maxsize=1)
def _has_options(pool: Any) -> bool:
    plain: Any = ThreadPoolExecutor()
    # Python 3.14 keeps the initializer in a closure.
    has_context = hasattr(pool, "_create_worker_context")
    initializer = pool._create_worker_context().initializer if has_context else pool._initializer
    return pool._max_workers != plain._max_workers or initializer is not None


class _ShutdownSafePool(ThreadPoolExecutor):
    """A thread pool that still works after Python has closed all pools at the end of a program."""

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        try:
            return super().submit(fn, *args, **kwargs)
        except RuntimeError:
            return _in_own_thread(partial(fn, *args, **kwargs))


def _in_own_thread(work: Callable[[], Any]) -> Future[Any]:
    result = Future[Any]()

    def run() -> None:
        try:
            result.set_result(work())
        except BaseException as error:
            result.set_exception(error)

    result.set_running_or_notify_cancel()
    try:
        threading.Thread(target=run, name=NAME, daemon=True).start()
    except RuntimeError as error:
        result.set_exception(error)
    return result

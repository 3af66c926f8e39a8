"""Follows the threads and tasks that attempts start on a loop, and no others.

    run_in_executor   counts the running threads of each attempt: the SDK runs `def` steps there
    the task factory  lets `SystemExit` fail one attempt, instead of ending the loop

A context variable says which attempt the caller belongs to.
"""

from __future__ import annotations

import asyncio
import signal
import threading
import traceback
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import CancelledError, Executor, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

from restate_node.application.node_log import logger
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.stream import LinkStream


class HandlerExit(RuntimeError):
    """Takes the place of a `SystemExit` that a handler has raised."""

    def __init__(self, error: SystemExit) -> None:
        super().__init__(f"the handler has called sys.exit({error.code!r})")


class Attempt:
    """One request to the SDK, with its threads."""

    def __init__(
        self,
        link: LinkConnection,
        stream: LinkStream,
        invocation: str | None,
        pool: Executor | None,
        on_over: Callable[[Attempt], None],
    ) -> None:
        """Without an `invocation`, it is a discovery or a replay. `on_over` runs on the loop, when
        the task and all threads have ended.
        """
        self.link = link
        self.stream = stream
        self.invocation = invocation
        self.pool = pool
        self._on_over = on_over
        self._lock = threading.Lock()
        self.thread_count = 0
        self.has_task = True
        self._are_threads_forbidden = False

    def forbid_threads(self) -> bool:
        """Let no queued thread begin. False, and no effect, if one runs."""
        with self._lock:
            self._are_threads_forbidden = not self.thread_count
            return self._are_threads_forbidden

    def end_task(self) -> bool:
        """Note the end of the task. False if threads still run."""
        with self._lock:
            self.has_task, is_over = False, not self.thread_count
        if is_over:
            self._on_over(self)
        return is_over

    def run_in_thread(self, loop: asyncio.AbstractEventLoop, work: Callable[[], Any]) -> Any:
        with self._lock:
            if self._are_threads_forbidden:
                raise CancelledError
            self.thread_count += 1
        try:
            return work()
        except SystemExit as error:
            raise HandlerExit(error) from error
        finally:
            with self._lock:
                self.thread_count -= 1
                is_over = not (self.thread_count or self.has_task)
            if is_over:
                with suppress(RuntimeError):  # The loop is closed.
                    loop.call_soon_threadsafe(self._on_over, self)

    def fail_unless_signalled(self, error: SystemExit) -> None:
        """Fail the attempt, or raise the error again if it means the whole program."""
        if not self.has_task or _is_from_signal(error):
            raise error
        logger.error("an attempt of %s has failed", self.invocation, exc_info=error)
        self.stream.abort(str(HandlerExit(error)))


CURRENT: Final = ContextVar[Attempt | None]("attempt", default=None)


class LoopHooks:
    """Those of one loop, for as long as a block on it runs handlers."""

    def __init__(self, loop: Any) -> None:
        self._loop = loop
        self._users = 0
        self._run_in_executor = loop.run_in_executor
        self._new_task = loop.get_task_factory()
        loop.run_in_executor = self._run_counted
        loop.set_task_factory(self._new_guarded_task)

    @staticmethod
    @contextmanager
    def installed() -> Generator[None]:
        """Hook the running loop within the block. Blocks on one loop share the hooks."""
        loop = asyncio.get_running_loop()
        found = getattr(loop.run_in_executor, "__self__", None)
        hooks = found if isinstance(found, LoopHooks) else LoopHooks(loop)
        hooks._users += 1
        try:
            yield
        finally:
            hooks._users -= 1
            if not hooks._users:
                hooks._remove()

    def _remove(self) -> None:
        """A hook that a library has wrapped since stays, and passes everything through."""
        if self._loop.run_in_executor == self._run_counted:
            self._loop.run_in_executor = self._run_in_executor
        if self._loop.get_task_factory() == self._new_guarded_task:
            self._loop.set_task_factory(self._new_task)

    def _run_counted(self, executor: Any, func: Callable[..., Any], *arguments: Any) -> Any:
        attempt, is_thread = CURRENT.get(), isinstance(executor, ThreadPoolExecutor | None)
        if attempt is None or not (attempt.has_task and is_thread):
            return self._run_in_executor(executor, func, *arguments)
        work = partial(attempt.run_in_thread, self._loop, partial(func, *arguments))
        return self._run_in_executor(executor or attempt.pool, work)

    def _new_guarded_task(self, loop: Any, coroutine: Any, **named: Any) -> Any:
        attempt = CURRENT.get()
        if attempt is not None and attempt.has_task:
            coroutine = _Guarded(coroutine, attempt)
        if self._new_task is None:
            return asyncio.Task(coroutine, loop=loop, **named)
        return self._new_task(loop, coroutine, **named)


class _Guarded(Coroutine[Any, Any, Any]):
    """A coroutine whose `SystemExit` fails its attempt. asyncio would let it end the loop."""

    __slots__ = ("_attempt", "_inner")

    def __init__(self, inner: Coroutine[Any, Any, Any], attempt: Attempt) -> None:
        self._inner = inner
        self._attempt = attempt

    def send(self, value: Any, /) -> Any:
        try:
            return self._inner.send(value)
        except SystemExit as error:
            raise self._replaced(error) from error

    def throw(self, *error: Any) -> Any:  # pyright: ignore[reportIncompatibleMethodOverride]
        try:
            return self._inner.throw(*error)
        except SystemExit as exited:
            raise self._replaced(exited) from exited

    def close(self) -> None:
        self._inner.close()

    def __await__(self) -> Generator[Any, None, Any]:
        return self._inner.__await__()

    def __getattr__(self, name: str) -> Any:
        """Debuggers and anyio inspect the coroutine of a task."""
        return getattr(self._inner, name)

    def _replaced(self, error: SystemExit) -> BaseException:
        self._attempt.fail_unless_signalled(error)
        return asyncio.CancelledError()


def _is_from_signal(error: SystemExit) -> bool:
    """A handler of a signal runs in the middle of any code, and means the whole program."""
    handlers = map(signal.getsignal, signal.valid_signals())
    codes = {getattr(handler, "__code__", None) for handler in handlers}
    return any(frame.f_code in codes for frame, _ in traceback.walk_tb(error.__traceback__))

"""Follows the threads and tasks that attempts start on a loop, and no others.

    run_in_executor   gives their work to the threads of steps, and notes whose it is
    anyio's threads   are noted, too: Starlette and Pydantic AI run blocking code there
    the task factory  lets `SystemExit` fail one attempt, instead of ending the loop

A context variable says which attempt the caller belongs to.
"""

from __future__ import annotations

import asyncio
import signal
import sys
import traceback
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import Context
from functools import cache, partial
from typing import Any, Final

from restate_node.client.host.django_connections import check_connections
from restate_node.client.host.log_forwarding import logger
from restate_node.client.sdk.patches import OWN_TASKS
from restate_node.client.steps.attempt import CURRENT, Attempt
from restate_node.client.steps.threads import IS_FROM_THREAD
from restate_node.import_hook import after_import

_ANYIO: Final = "anyio._backends._asyncio"


class HandlerExit(RuntimeError):
    """Takes the place of a `SystemExit` that a handler has raised."""

    def __init__(self, error: SystemExit) -> None:
        super().__init__(f"the handler has called sys.exit({error.code!r})")


def fail_unless_signalled(attempt: Attempt, error: SystemExit) -> None:
    """Fail the attempt because of a `SystemExit`.

    The exit is raised again instead if it comes from a signal handler, or the attempt has ended.
    """
    if not _is_alive(attempt) or _is_from_signal(error):
        raise error
    logger.error("an attempt of %s has failed", attempt.execution.invocation, exc_info=error)
    attempt.stream.abort(str(HandlerExit(error)))


class LoopHooks:
    """The hooks of one event loop, for as long as a block on that loop runs handlers."""

    def __init__(self, loop: Any) -> None:
        self._loop = loop
        self._users = 0
        _follow_anyio()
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
        """Remove the hooks from the loop.

        A hook that a library has wrapped stays installed, and passes all calls through.
        """
        if self._loop.run_in_executor == self._run_counted:
            self._loop.run_in_executor = self._run_in_executor
        if self._loop.get_task_factory() == self._new_guarded_task:
            self._loop.set_task_factory(self._new_task)

    def _run_counted(self, executor: Any, func: Callable[..., Any], *arguments: Any) -> Any:
        if (attempt := CURRENT.get()) is None or not _is_alive(attempt):
            return self._run_in_executor(executor, func, *arguments)
        if not isinstance(executor, ThreadPoolExecutor | None):  # It may pickle the work.
            return attempt.run_in_thread(executor, partial(func, *arguments))
        return attempt.run_in_thread(executor, partial(_call_guarded, func, *arguments))

    def _new_guarded_task(self, loop: Any, coroutine: Any, **named: Any) -> Any:
        if getattr(coroutine, "__qualname__", "") not in OWN_TASKS and (attempt := CURRENT.get()):
            coroutine = _ExitGuard(coroutine, attempt)
        if self._new_task is None:
            return asyncio.Task(coroutine, loop=loop, **named)
        return self._new_task(loop, coroutine, **named)


class _ExitGuard(Coroutine[Any, Any, Any]):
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
        """Delegate to the wrapped coroutine, which debuggers and anyio inspect."""
        return getattr(self._inner, name)

    def _replaced(self, error: SystemExit) -> BaseException:
        fail_unless_signalled(self._attempt, error)
        return asyncio.CancelledError()


@cache
def _follow_anyio() -> None:
    def hook() -> None:
        backend: Any = getattr(sys.modules[_ANYIO], "AsyncIOBackend", None)
        if hasattr(backend, "run_sync_in_worker_thread"):
            followed = partial(_run_in_anyio, backend.run_sync_in_worker_thread)
            backend.run_sync_in_worker_thread = staticmethod(followed)

    after_import(_ANYIO, hook)


async def _run_in_anyio(
    run: Callable[..., Any], function: Callable[..., Any], *rest: Any, **named: Any
) -> Any:
    attempt = CURRENT.get()  # The thread of a step may run a loop of its own.
    if attempt is None or attempt.loop is not asyncio.get_running_loop() or not _is_alive(attempt):
        return await run(function, *rest, **named)
    attempt.follow_thread(thread := Future[None]())

    def followed(*arguments: Any) -> Any:
        if not thread.set_running_or_notify_cancel():
            return None
        try:
            return function(*arguments)
        finally:
            thread.set_result(None)

    try:
        return await run(followed, *rest, **named)
    finally:
        thread.cancel()


def _is_alive(attempt: Attempt) -> bool:
    return attempt.has_task or attempt.execution.is_working


def _call_guarded(function: Callable[..., Any], *arguments: Any) -> Any:
    check_connections()
    _mark_context(function)
    try:
        return function(*arguments)
    except SystemExit as error:
        raise HandlerExit(error) from error
    except StopIteration as error:  # No future can have it, so its caller would wait forever.
        raise RuntimeError("a thread has raised StopIteration") from error


def _mark_context(function: object) -> None:
    """Set `IS_FROM_THREAD` in the context in which a thread will run the function.

    Steps and `asyncio.to_thread` both pass a `Context.run` as the function. Any other function has
    no context: the work that its thread hands to the loop belongs to no attempt, and does not use
    the step threads.
    """
    context = getattr(getattr(function, "func", function), "__self__", None)
    if isinstance(context, Context):
        with suppress(RuntimeError):  # Another thread has entered it.
            context.run(IS_FROM_THREAD.set, True)


def _is_from_signal(error: SystemExit) -> bool:
    """Whether a signal handler has raised this `SystemExit`.

    A signal handler runs in the middle of any code, and its exit is meant for the whole program.
    """
    handlers = map(signal.getsignal, signal.valid_signals())
    codes = {getattr(handler, "__code__", None) for handler in handlers}
    return any(frame.f_code in codes for frame, _ in traceback.walk_tb(error.__traceback__))

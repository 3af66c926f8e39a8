"""Callbacks, timers, futures and tasks of the simulated loop. Each knows its process."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context
from typing import Any

from restate_node.runtime.simulated.hosts import Incarnation, current_incarnation


class SimHandle(asyncio.Handle):
    """A callback that knows its process."""

    __slots__ = ("incarnation",)

    def __init__(
        self,
        callback: Callable[..., object],
        args: Any,
        loop: asyncio.AbstractEventLoop,
        context: Context | None,
    ) -> None:
        super().__init__(callback, args, loop, context)
        self.incarnation = owner_of(context)

    def run(self) -> None:
        self._run()


class SimTimer(asyncio.TimerHandle):
    """A timer that knows its process."""

    __slots__ = ("incarnation",)

    def __init__(
        self,
        when: float,
        callback: Callable[..., object],
        args: Any,
        loop: asyncio.AbstractEventLoop,
        context: Context | None,
    ) -> None:
        super().__init__(when, callback, args, loop, context)
        self.incarnation = owner_of(context)

    def run(self) -> None:
        self._run()


def owner_of(context: Context | None) -> Incarnation | None:
    """The simulated process that owns `context`, or the running code if `context` is None."""
    return current_incarnation.get() if context is None else context.get(current_incarnation)


class SimFuture(asyncio.Future[Any]):
    """A future whose hash does not depend on its address."""

    def __init__(self, number: int, loop: asyncio.AbstractEventLoop) -> None:
        self.number = number
        self.incarnation = current_incarnation.get()
        super().__init__(loop=loop)

    def __hash__(self) -> int:
        return self.number


class SimTask(asyncio.Task[Any]):
    """A task whose hash does not depend on its address."""

    def __init__(
        self,
        number: int,
        coroutine: Coroutine[Any, Any, Any],
        loop: asyncio.AbstractEventLoop,
        name: str | None,
        context: Context | None,
    ) -> None:
        # Set before the base class registers the task, which hashes it.
        self.number = number
        self.incarnation = owner_of(context)
        super().__init__(coroutine, loop=loop, name=name or f"task-{number}", context=context)

    def __hash__(self) -> int:
        return self.number


def describe_task(task: SimTask) -> str:
    """Describe a task by its name, its process, and where it waits."""
    owner = "world" if task.incarnation is None else repr(task.incarnation)
    life = "" if task.incarnation is None else f" ({task.incarnation.life.value})"
    return f"{task.get_name()} of {owner}{life} in {_where(task)}"


def _where(task: SimTask) -> str:
    """Innermost await of a suspended task, as `function (file:line)`."""
    waiting: Any = task.get_coro()
    where = "its start"
    while waiting is not None and getattr(waiting, "cr_frame", None) is not None:
        frame = waiting.cr_frame
        file = frame.f_code.co_filename.rsplit("/", 1)[-1]
        where = f"{frame.f_code.co_qualname} ({file}:{frame.f_lineno})"
        waiting = waiting.cr_await
    return where


def is_from_dead_process(context: dict[str, Any]) -> bool:
    """Whether a killed process has caused this call of the exception handler."""
    sources = [context.get(key) for key in ("task", "future", "handle")]
    owners = [
        source.incarnation
        for source in sources
        if isinstance(source, (SimTask, SimFuture, SimHandle, SimTimer))
    ]
    return any(owner is not None and not owner.alive for owner in owners)


def dispose(task: SimTask) -> None:
    """Close the coroutine of a task that will never continue.

    Only now do its `finally` blocks run.
    """
    task._log_destroy_pending = False  # pyright: ignore
    # A `finally` may await, or use parts that are closed. The run is over, so errors do not matter.
    with suppress(BaseException):
        task.get_coro().close()

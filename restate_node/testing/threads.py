"""Keeps virtual time from jumping while threads that libraries have started are at work.

The jobs of anyio's threads go to the executor of the loop instead; Pydantic AI runs synchronous
tools that way. The database of the SDK's sessions has a native thread that cannot be replaced, so
time does not jump while a handler waits for it.

Django refuses queries while a loop runs. So it sees none within a job, as in a real thread.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterable, Iterator
from contextvars import copy_context
from importlib import import_module
from types import SimpleNamespace
from typing import Any, TypeVar

from restate_node.client.sdk import python_sdk
from restate_node.runtime.simulated.hosts import Incarnation, current_incarnation
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.patching import Original, Patch, around, replaced

T = TypeVar("T")


class LibraryThreads:
    """Tracks whether the threads that libraries have started are busy."""

    def __init__(self, loop: SimLoop) -> None:
        self._loop = loop
        self._waiting: list[Incarnation | None] = []
        """The process of each open request to a database."""

    @property
    def are_busy(self) -> bool:
        return any(process is None or process.alive for process in self._waiting)

    def patches(self) -> Iterator[Patch]:
        if "anyio" in sys.modules:
            backend = import_module("anyio._backends._asyncio").AsyncIOBackend
            yield replaced(backend, "run_sync_in_worker_thread", self._run_on_loop)
        if "django" in sys.modules:
            yield replaced(import_module("django.utils.asyncio"), "get_running_loop", _loop_of_task)
            # This selects the connection of the thread, which has the transaction of the test.
            hiding = SimpleNamespace(**vars(asyncio) | {"get_running_loop": _loop_of_task})
            yield replaced(import_module("asgiref.local"), "asyncio", hiding)
        if (wait := python_sdk.database_wait()) is not None:
            yield around(*wait, self._await_database)

    async def _run_on_loop(self, job: Callable[..., T], arguments: Iterable[Any], **_: object) -> T:
        return await self._loop.run_in_executor(None, copy_context().run, job, *arguments)

    async def _await_database(self, settled: Original, answer: object) -> Any:
        process = current_incarnation.get()
        self._waiting.append(process)
        try:
            return await settled(answer)
        finally:
            self._waiting.remove(process)


def _loop_of_task() -> asyncio.AbstractEventLoop:
    """`asyncio.get_running_loop`, except in the jobs of the executor, which have no task."""
    if (task := asyncio.current_task()) is None:
        raise RuntimeError("no running event loop")
    return task.get_loop()

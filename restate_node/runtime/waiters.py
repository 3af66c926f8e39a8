"""Ways to wait that asyncio lacks, or that differ between the versions of Python."""

from __future__ import annotations

import asyncio
from asyncio import get_running_loop
from collections.abc import Awaitable
from typing import TypeVar

Result = TypeVar("Result")


class Waiters:
    """The tasks that wait for one event. Unlike a `Watch`, this holds no value, and tasks miss
    events that come before they wait.
    """

    __slots__ = ("_futures",)

    def __init__(self) -> None:
        self._futures: list[asyncio.Future[None]] = []

    def __bool__(self) -> bool:
        return bool(self._futures)

    def wait(self) -> Awaitable[None]:
        """Wait for the next `wake`. Cancellation-safe: `wake` skips a cancelled future."""
        future: asyncio.Future[None] = get_running_loop().create_future()
        self._futures.append(future)
        return future

    def wake(self) -> None:
        """Wake all tasks that wait now."""
        if self._futures:
            for future in self._futures:  # Their callbacks run later, so none is added meanwhile.
                if not future.done():
                    future.set_result(None)
            self._futures = []


async def wait_at_most(seconds: float, waiting: Awaitable[object]) -> None:
    """Await `waiting` for at most `seconds`, without raising at the timeout.

    The caller checks what has happened. This also works in a task that cleans up after its
    cancellation, where a timeout raises CancelledError before Python 3.11.3.
    """
    task, limit = asyncio.current_task(), asyncio.timeout(seconds)
    assert task is not None
    cancellations = task.cancelling()
    try:
        async with limit:
            await waiting
    except TimeoutError:
        pass
    except asyncio.CancelledError:
        if not limit.expired() or task.cancelling() > cancellations:
            raise


async def shielded(future: asyncio.Future[Result]) -> Result:
    """The result of `future`. Cancelling the caller does not cancel the future.

    Use it in place of `asyncio.shield` if the future can fail. From Python 3.14 on, `shield` logs
    an error that follows the caller's cancellation, even if other code handles that error.
    """
    if not future.done():
        await asyncio.wait([future])
    return future.result()

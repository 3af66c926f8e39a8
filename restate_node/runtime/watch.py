"""A value whose changes tasks can wait for.

They see the newest value, and may miss the values in between.

One task owns a watch and sets it; any number of tasks read `value` or wait. Metadata, tails,
liveness and leadership travel this way. A queue would keep outdated values, and would have to be
bounded.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class Watch(Generic[T]):
    """Holds the newest value, and wakes the tasks that wait for a change."""

    __slots__ = ("_waiters", "revision", "value")

    def __init__(self, value: T) -> None:
        self.value = value
        """The current value. Only `set` may change it."""
        self.revision = 0
        """Grows with every change; pass it to `changed` to not miss one."""
        self._waiters: dict[asyncio.Future[None], None] = {}

    def set(self, value: T) -> None:
        """Publish a value. Setting an equal value wakes no waiter."""
        if value is self.value or value == self.value:
            return
        self.value = value
        self.touch()

    def touch(self) -> None:
        """Wake the waiters although the value may be the same object, changed in place."""
        self.revision += 1
        waiters, self._waiters = self._waiters, {}
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    async def changed(self, since: int) -> T:
        """Wait until the revision exceeds `since`, and return the value. Cancellation-safe."""
        await first_change((self, since))
        return self.value

    async def next_change(self, other: Watch[Any]) -> None:
        """Wait until this watch or the other one has changed.

        It costs a third of `first_change`. Cancellation-safe.
        """
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters[waiter] = other._waiters[waiter] = None
        try:
            await waiter
        finally:
            self._waiters.pop(waiter, None)
            other._waiters.pop(waiter, None)

    async def until(self, condition: Callable[[T], bool]) -> T:
        """Return the first value seen that satisfies the condition; at once when it holds."""
        while True:
            revision, value = self.revision, self.value
            if condition(value):
                return value
            await self.changed(revision)

    @property
    def waiter_count(self) -> int:
        return len(self._waiters)

    def join(self, waiter: asyncio.Future[None]) -> None:
        """Register a waiter, which the next change wakes."""
        self._waiters[waiter] = None

    def leave(self, waiter: asyncio.Future[None]) -> None:
        """Unregister a waiter."""
        self._waiters.pop(waiter, None)


def revisions(*watches: Watch[Any]) -> list[tuple[Watch[Any], int]]:
    """Pair each watch with its current revision, so that `first_change` can wait for the next
    change.
    """
    return [(watch, watch.revision) for watch in watches]


async def first_change(*seen: tuple[Watch[Any], int]) -> None:
    """Wait until any watch has changed since the revision paired with it. Cancellation-safe."""
    for watch, since in seen:
        if watch.revision > since:
            return
    waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    for watch, _ in seen:
        watch.join(waiter)
    try:
        await waiter
    finally:
        for watch, _ in seen:
            watch.leave(waiter)

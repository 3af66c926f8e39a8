"""Lets the concurrent coroutines of one handler continue in the order of its journal.

The SDK numbers steps in the order in which they begin. If two coroutines continued in another order
in a replay, each would get the other's results. So one task waits for all of them:

    all coroutines have come to rest ─▶ poll for the first of their waits ─▶ wake that one ─▶ …

The SDK's state machine takes notifications in the order of the journal, and stops at the first that
ends a wait. That one task is also the only reader of the input, so no coroutine misses its answer.

Used by `patches`. Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Coroutine
from typing import Any, Final, Protocol

QUIET_TURNS: Final = 12
"""Turns of the loop without a new wait, after which the coroutines count as resting. A result
passes a `gather`, a `wait_for` or a task group in two or three.
"""


class WaitsChanged(Exception):
    """Interrupts a poll, because the set of waiting coroutines has changed."""


class Poller(Protocol):
    """The interface to the SDK's polling, for one attempt.

    A target is what the SDK waits for: a future, or a combination of futures.
    """

    def poll_any(self, targets: list[Any]) -> Awaitable[None]:
        """Wait until one of the targets is complete.

        Raises WaitsChanged, and the exceptions that end or cancel the handler.
        """
        ...

    def is_complete(self, target: Any) -> bool: ...

    def interrupt(self) -> None:
        """Let the running poll raise WaitsChanged."""
        ...

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Start a task that ends with the attempt."""
        ...


class OrderedWaits:
    """Resumes the waiting coroutines of one attempt in the order of its journal."""

    def __init__(self, poller: Poller) -> None:
        self._poller = poller
        self._waits: dict[asyncio.Future[None], Any] = {}
        self._quiet_turns = 0
        self._has_task = False

    def __bool__(self) -> bool:
        return bool(self._waits)

    async def wait(self, target: Any) -> None:
        """Wait until the target is complete, and it is this coroutine's turn."""
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waits[turn] = target
        self.note_activity()
        if not self._has_task:
            self._has_task = True
            self._poller.spawn(self._run())
        try:
            await turn
        except asyncio.CancelledError:
            if self._waits.pop(turn, None) is not None:
                self.note_activity()
            raise

    def note_activity(self) -> None:
        """Record that a coroutine is about to wait, and interrupt the running poll."""
        self._quiet_turns = 0
        self._poller.interrupt()

    async def _run(self) -> None:
        try:
            while self._waits:
                if self._quiet_turns < QUIET_TURNS:
                    self._quiet_turns += 1
                    await asyncio.sleep(0)
                else:
                    await self._poll()
        except GeneratorExit:
            raise
        except BaseException as error:  # A cancellation of the invocation concerns them all, too.
            waits, self._waits = self._waits, {}
            for turn in waits:
                if isinstance(error, asyncio.CancelledError):
                    turn.cancel()
                elif not turn.done():
                    turn.set_exception(error)
        finally:
            self._has_task = False

    async def _poll(self) -> None:
        try:
            await self._poller.poll_any(list(self._waits.values()))
        except WaitsChanged:
            return
        self._quiet_turns = 0
        for turn, target in list(self._waits.items()):
            if self._poller.is_complete(target):
                del self._waits[turn]
                if not turn.done():
                    turn.set_result(None)

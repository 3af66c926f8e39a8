"""Lets an attempt act on the messages of its SDK at the rate of `action-throttling`.

The attempt reads nothing while it waits, so flow control slows the SDK down.

A step is already running when its command arrives. So that command passes first and takes its
token afterwards: after a crash, the journal must tell that the step has begun.

The throttle is lifted for an attempt whose invocation is cancelled, or whose worker stops. When the
node stops, it is lifted for all: a step whose result still waited here would run again.

Drives `protocol.invocation.actions`. Driven by `attempt`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from math import inf
from typing import Final, TypeVar

from restate_node.protocol.invocation.actions import begins_step, count_actions, split_actions
from restate_node.protocol.invocation.session import SessionEvent
from restate_node.protocol.partition.rows.journal_table import has_cancel_signal
from restate_node.roles.worker.invoker.context import RunContext
from restate_node.roles.worker.invoker.throttles import Throttle
from restate_node.types.execution.invocations import RawInvocationId

FLUSH_S: Final = 0.5
"""How long a node's stop waits, so that the actions which were held back reach the log."""

Result = TypeVar("Result")


async def lift_at_stop(throttle: Throttle, wait_s_max: float) -> None:
    """Wait until cancelled by the node's stop, and then let all actions pass."""
    try:
        await asyncio.Event().wait()
    finally:
        had_waiters = throttle.has_waiters
        throttle.lift()
        if had_waiters:
            await asyncio.sleep(min(FLUSH_S, wait_s_max))


class ActionGate:
    """Holds back the actions of one attempt until `action-throttling` has tokens for them."""

    def __init__(
        self, throttle: Throttle, invocation: RawInvocationId, context: RunContext
    ) -> None:
        self._throttle = throttle
        self._invocation = invocation
        self._context = context
        self._waited_until_s = -inf
        self._is_lifted = False
        self._wait_is_over: asyncio.Event | None = None

    @property
    def open_s(self) -> float:
        """The time since the attempt last waited for a throttle token.

        Only this time counts as silence of the SDK.
        """
        return 0.0 if self._wait_is_over else self._context.loop.time() - self._waited_until_s

    def lift(self) -> None:
        """Let all further actions pass."""
        self._is_lifted = True
        if self._wait_is_over is not None:
            self._wait_is_over.set()

    def lift_if_cancelled(self) -> None:
        """Lift the throttle if the invocation is cancelled. Call this for each new notification."""
        if has_cancel_signal(self._context.store, self._invocation):
            self.lift()

    async def in_portions(
        self,
        events: list[SessionEvent],
        act: Callable[[list[SessionEvent]], Awaitable[Result | None]],
    ) -> Result | None:
        """Call `act` with portions of the events, as tokens arrive. Stops if `act` returns a
        result.
        """
        while events:
            count = self._take_at_most(count_actions(events))
            pays_later = count == 0 and begins_step(events)
            if count == 0 and not pays_later:
                await self._wait()
            portion, events = split_actions(events, max(1, count))
            if (result := await act(portion)) is not None:
                return result
            if pays_later:
                await self._wait()
        return None

    def _take_at_most(self, count: int) -> int:
        if self._is_lifted:
            return count
        return next((taken for taken in range(count) if not self._throttle.take_now()), count)

    async def _wait(self) -> None:
        self.lift_if_cancelled()
        if self._is_lifted:
            return
        self._wait_is_over = asyncio.Event()
        try:
            await self._throttle.take(self._invocation, self._wait_is_over)
        finally:
            self._wait_is_over, self._waited_until_s = None, self._context.loop.time()

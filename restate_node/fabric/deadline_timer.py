"""One timer for the deadlines of many calls, because a timer for each costs as much as the call.

The timer is set for the earliest deadline, so calls that wait long do not wake an idle node. A
sweep visits all pending calls, so two sweeps are at least `SWEEP_INTERVAL_S` apart.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf
from typing import Final

SWEEP_INTERVAL_S: Final = 0.05


class DeadlineTimer:
    """One timer for the deadlines of many calls.

    Its callback `expire` ends the overdue calls, and returns the earliest remaining deadline.
    """

    def __init__(self, expire: Callable[[float], float]) -> None:
        self._expire = expire
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._deadline = inf

    def plan(self, deadline: float) -> None:
        """Schedule a call of `expire` for this loop time, unless an earlier one is scheduled."""
        if deadline < self._deadline:
            self.cancel()
            self._deadline = deadline
            delay_s = max(deadline - self._loop.time(), SWEEP_INTERVAL_S)
            self._timer = self._loop.call_later(delay_s, self._run)

    def cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._deadline = None, inf

    def _run(self) -> None:
        self.cancel()
        self.plan(self._expire(self._loop.time()))

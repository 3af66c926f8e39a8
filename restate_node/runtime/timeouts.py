"""Timeouts that are cheap to set and to cancel.

Each call sets timeouts of seconds or minutes, and cancels them after milliseconds. A timer of the
loop costs several microseconds. So a timeout begins as an entry in a dictionary, and gets a timer
only if it is still set at the next sweep. It expires at its exact time in either case.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, TypeAlias

SWEEP_S: Final = 1.0

OnExpiry: TypeAlias = Callable[[], None]


class Timeouts:
    """Schedules callbacks with cheap timeouts.

    The callback is the key of its timeout, so each callback has at most one.
    """

    __slots__ = ("_is_sweep_due", "_loop", "_new", "_timers")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._new: dict[OnExpiry, float] = {}
        self._timers: dict[OnExpiry, asyncio.TimerHandle] = {}
        self._is_sweep_due = False

    def set(self, delay_s: float, callback: OnExpiry) -> None:
        """Call the callback after the delay.

        Its former timeout MUST have expired or be cancelled.
        """
        if delay_s <= SWEEP_S:
            self._timers[callback] = self._loop.call_later(delay_s, self._expire, callback)
            return
        self._new[callback] = self._loop.time() + delay_s
        if not self._is_sweep_due:
            self._is_sweep_due = True
            self._loop.call_later(SWEEP_S, self._sweep)

    def cancel(self, callback: OnExpiry) -> None:
        """Cancel the callback's timeout, if it has one."""
        if self._new.pop(callback, None) is None and callback in self._timers:
            self._timers.pop(callback).cancel()

    def _sweep(self) -> None:
        self._is_sweep_due = False
        for callback, due_s in self._new.items():
            self._timers[callback] = self._loop.call_at(due_s, self._expire, callback)
        self._new.clear()

    def _expire(self, callback: OnExpiry) -> None:
        del self._timers[callback]
        callback()

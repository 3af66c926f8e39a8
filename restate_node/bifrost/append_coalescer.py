"""Lets the appenders of a node send together, at the end of a turn of the event loop.

    log 1   a   a     │ aa ─┐
    log 2     b       │ b  ─┼─▶ one write, one sync, and then one turn that applies all of them
    log 3       c   c │ cc ─┘

Batches that leave together stay together: each later step runs for all of them in a row, and their
calls share writes to sockets. If each log chose its own moment, a node with many partitions would
do all that for a few records at a time.

If batches come from several callers at once, they are gathered for some more turns. That pause
needs no timer, and follows the load: an idle loop passes these turns in microseconds, and a busy
one does other work in them. A single caller never waits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

GATHERED_TURNS: Final = 12
GATHERED_S_MAX: Final = 0.025
"""The longest time for gathering batches. Long turns of the loop bring large batches anyway, and a
call waits for several appends in a row."""


class AppendCoalescer:
    """Makes the appenders of a node send in the same turn of the loop. Each node has one."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._sends: list[Callable[[], None]] = []
        self._was_shared = False
        """Whether several logs sent together the last time."""

    def join(self, send: Callable[[], None], is_busy: bool) -> None:
        """Schedule one call of `send`, for the turn of the loop in which the other logs send.

        `is_busy` says that several callers append to the sender's log.
        """
        if not self._sends:
            if is_busy or self._was_shared:
                due_s = self._loop.time() + GATHERED_S_MAX
                self._loop.call_soon(self._end_turn, GATHERED_TURNS - 1, due_s)
            else:
                self._loop.call_soon(self._send)
        self._sends.append(send)

    def _end_turn(self, turns_left: int, due_s: float) -> None:
        if turns_left and self._loop.time() < due_s:
            self._loop.call_soon(self._end_turn, turns_left - 1, due_s)
        else:
            self._send()

    def _send(self) -> None:
        sends, self._sends = self._sends, []
        self._was_shared = len(sends) > 1
        for send in sends:
            send()

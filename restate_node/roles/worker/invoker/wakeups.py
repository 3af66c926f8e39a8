"""Wakes the tasks of a Python handler that wait for lazy reads of state.

In the Python SDK, each waiting task takes the next piece of the request. With `asyncio.gather`, one
task may take the answers of all, and the others sleep until more bytes come. So after its answers
to lazy reads, an attempt sends *wakeups*: empty answers to the completion id 0, which no command
has. Each wakes one task. They are not stored, and the SDK ignores them.

    answers to 3 reads ─▶ wakeup ─▶ wakeup ──▶ wakeup ───▶ wakeup ─────▶ …

Wakeups that arrive together wake only one task, and no message says that all tasks are awake. So
they continue for some seconds, with growing pauses. Most attempts end before the first one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

from restate_node.types.execution.journal import Entry, MessageType

LAZY_READS: Final = (MessageType.GET_LAZY_STATE_COMMAND, MessageType.GET_LAZY_STATE_KEYS_COMMAND)
_ANSWERS: Final = (
    MessageType.GET_LAZY_STATE_COMPLETION,
    MessageType.GET_LAZY_STATE_KEYS_COMPLETION,
)
FIRST_ROUND_S: Final = 0.008
"""The duration of the first round of wakeups. A round has about one wakeup for each read, and takes
twice as long as the round before it.
"""
ROUND_S_MAX: Final = 8.0
PAUSE_S_MIN: Final = 0.001


class WakeupSender:
    """Sends the wakeups of one attempt. Call `close` at the end of the attempt."""

    def __init__(self, loop: asyncio.AbstractEventLoop, send: Callable[[], None]) -> None:
        self._loop = loop
        self._send = send
        self._timer: asyncio.TimerHandle | None = None
        self._open_reads = 0
        self._tasks = 1
        """The most reads that were open at once, which estimates the handler's waiting tasks."""

    def asked(self) -> None:
        """Count a lazy read that the handler has begun."""
        self._open_reads += 1
        self._tasks = max(self._tasks, self._open_reads)

    def notified(self, entries: Iterable[Entry]) -> None:
        """Begin the wakeups anew, if these notifications for the SDK answer lazy reads."""
        if answers := sum(entry.kind in _ANSWERS for entry in entries):
            self._open_reads -= answers
            self.close()
            self._wakeup_after(max(PAUSE_S_MIN, FIRST_ROUND_S / self._tasks))

    def close(self) -> None:
        """Send no further wakeup."""
        if self._timer is not None:
            self._timer.cancel()

    def _wakeup_after(self, pause_s: float) -> None:
        self._timer = self._loop.call_later(pause_s, self._wakeup, pause_s)

    def _wakeup(self, pause_s: float) -> None:
        self._send()
        if pause_s * self._tasks < ROUND_S_MAX:
            self._wakeup_after(pause_s * 2 ** (1 / self._tasks))

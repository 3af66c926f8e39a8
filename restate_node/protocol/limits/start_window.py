"""The rate of a task among its jobs with a slot. Driven by `roles.worker.invoker.job_pacer`."""

from __future__ import annotations

from collections import deque

from restate_node.protocol.partition.flow.token_bucket import PERIOD_MS
from restate_node.types.execution.rules import Rate


class StartWindow:
    """A sliding window over the starts of one task on its workers. It has room for the starts that
    the task's rate allows in a second, and for one at least.
    """

    def __init__(self) -> None:
        self.waiting = 0
        """The jobs that wait for a worker. They take room, since they may start at any time."""
        self._starts_ms = deque[int]()

    def pause_ms(self, rate: Rate | None, now_ms: int) -> int:
        """The minimum wait until the rate limit lets another job start. 0 if one may start now."""
        if rate is None:
            self._starts_ms.clear()
            return 0
        size = max(rate.burst, rate.count * 1000 // PERIOD_MS[rate.per])
        length_ms, starts = size * PERIOD_MS[rate.per] // rate.count, self._starts_ms
        while starts and starts[0] + length_ms <= now_ms:
            starts.popleft()
        if self.waiting + len(starts) < size:
            return 0
        return starts[0] + length_ms - now_ms if starts else length_ms

    def started(self, now_ms: int) -> None:
        """Record that a job that was `waiting` has reached a worker."""
        self.waiting -= 1
        self._starts_ms.append(now_ms)

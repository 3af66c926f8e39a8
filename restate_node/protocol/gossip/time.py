"""The time for a failure detector: it counts only while the node's own loop runs.

If a process was stopped, swapped out or blocked by a long call, its clock shows seconds of silence
of all peers. But their messages of that time are still unread in its sockets. So one step counts
for a few ticks at most, and a step that was cut is reported. The detector then also ignores a part
of the silence before the gap.

Invariants: pause-aware time never goes back, and never runs faster than the monotonic clock.
"""

from __future__ import annotations

from typing import Final

STEP_TICKS_MAX: Final = 3
"""A step longer than this many ticks means that this node itself was stalled."""


class PauseAwareClock:
    """A clock that stops while this node is stalled.

    The ticks of `gossip.FailureDetector` drive it.
    """

    __slots__ = ("_elapsed", "_stepped_at", "_tick_s")

    def __init__(self, tick_s: float, now: float) -> None:
        self._tick_s = tick_s
        self._stepped_at = now
        self._elapsed = 0.0

    def at(self, now: float) -> float:
        """Convert `now`, a monotonic time after the last step, to this clock's time."""
        step = max(0.0, now - self._stepped_at)
        return self._elapsed + min(step, STEP_TICKS_MAX * self._tick_s)

    def step(self, now: float) -> bool:
        """Advance the clock. Returns True if the node was stalled, so the step was capped."""
        was_away = now - self._stepped_at > STEP_TICKS_MAX * self._tick_s
        self._elapsed = self.at(now)
        self._stepped_at = max(now, self._stepped_at)
        return was_away

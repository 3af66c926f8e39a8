"""How many seconds a position is behind a target that moves, such as a replica behind its log.

    target    10 ── 14 ── 20      seen at 1 s, 2 s, 3 s
    position     12               at 5 s, the lag is 3 s: 14 has been known since 2 s

The times in records would not do: they come from other clocks, and the first record after a quiet
hour would show an hour of lag. Driven by `roles.worker.partition_metrics`.
"""

from __future__ import annotations

from typing import Final

MARKS_MAX: Final = 64


class LagTracker:
    """Measures how many seconds a position lags behind a moving target.

    It remembers when it first saw each target that the position has not reached yet.
    """

    def __init__(self) -> None:
        self._marks: list[tuple[int, float]] = []

    def note(self, position: int, target: int, now_s: float) -> None:
        """Record the current position and target."""
        marks = [mark for mark in self._marks if position < mark[0] <= target]
        if len(marks) >= MARKS_MAX:
            # Join the two closest marks. The lag may then be too high, but never too low.
            at = min(range(1, len(marks) - 1), key=lambda i: marks[i + 1][1] - marks[i - 1][1])
            marks[at - 1 : at + 1] = [(marks[at][0], marks[at - 1][1])]
        if target > (marks[-1][0] if marks else position):
            marks.append((target, now_s))
        self._marks = marks

    def seconds(self, now_s: float) -> float:
        """The lag in seconds. 0 if the position had reached the target at the last `note`."""
        return now_s - self._marks[0][1] if self._marks else 0.0

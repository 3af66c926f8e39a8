"""Count, sum and recent quantiles of a measured value, in bounded memory.

    observe ─▶ list ─ when full, or read ─▶ buckets of the newest window ─ age ─▶ older windows

`observe` only appends, because every call passes through it several times. The summaries of
prometheus_client take a lock for each value, and have no quantiles.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections import deque
from itertools import accumulate
from typing import Final, NamedTuple

from restate_node.types.monitoring.metric import QUANTILES

WINDOW_S: Final = 15
WINDOWS: Final = 5
"""The number of time windows that are kept. The newest is incomplete, so quantiles cover at least a
minute."""
PENDING_MAX: Final = 2100
STRIDE: Final = 7
"""Of a full list, only every seventh value goes into a bucket, because sorting is the main cost.
Count, sum and maximum stay exact.
"""
_BOUNDS: Final = (0.0, *(1e-6 * 1.05**step for step in range(640)), math.inf)
"""Upper bounds of the buckets, from a microsecond to a year. A quantile is at most 5 % too high."""


class Distribution(NamedTuple):
    """What a summary reports."""

    events: int
    total: float
    quantiles: tuple[float, ...] = ()
    """One for each of `QUANTILES`, or none."""


class _RecentValues:
    """The values that were observed during one window of `WINDOW_S`."""

    __slots__ = ("buckets", "highest")

    def __init__(self) -> None:
        self.buckets: dict[float, int] = {}
        self.highest = 0.0

    def add(self, values: list[float], stride: int) -> None:
        ordered, start = sorted(values[::stride]), 0
        while start < len(ordered):
            bound = _BOUNDS[bisect_left(_BOUNDS, ordered[start])]
            end = bisect_right(ordered, bound, start)
            self.buckets[bound] = self.buckets.get(bound, 0) + (end - start) * stride
            start = end
        self.highest = max(self.highest, max(values, default=0.0))


class Summary:
    """The count, sum and quantiles of one series. Its owner calls `age` every `WINDOW_S`."""

    __slots__ = ("_events", "_pending", "_total", "_windows")

    def __init__(self) -> None:
        self._pending: list[float] = []
        self._events = 0
        self._total = 0.0
        self._windows = deque([_RecentValues()], WINDOWS)

    def observe(self, value: float) -> None:
        """Add a value, which MUST NOT be negative."""
        self._pending.append(value)
        if len(self._pending) >= PENDING_MAX:
            self._settle(STRIDE)

    def age(self) -> None:
        """Start a new time window for the quantiles, and drop the oldest window."""
        self._settle()
        self._windows.append(_RecentValues())

    def read(self) -> Distribution:
        """The current distribution. The quantiles are 0 if the windows are empty."""
        self._settle()
        buckets = sorted(item for window in self._windows for item in window.buckets.items())
        bounds, counts = zip(*(buckets or [(0.0, 0)]), strict=True)
        ranks = list(accumulate(counts))
        highest = max(window.highest for window in self._windows)
        lower = (bounds[bisect_left(ranks, quantile * ranks[-1])] for quantile in QUANTILES[:-1])
        quantiles = (*(min(bound, highest) for bound in lower), highest)
        return Distribution(self._events, self._total, quantiles)

    def _settle(self, stride: int = 1) -> None:
        self._events += len(self._pending)
        self._total += sum(self._pending)
        self._windows[-1].add(self._pending, stride)
        self._pending.clear()

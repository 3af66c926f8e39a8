"""Remembers earlier values, for the facts that only a change over time can show."""

from __future__ import annotations

from collections import deque
from typing import Final, Generic, TypeVar

from restate_node.protocol.disk_space import is_low
from restate_node.types.diagnosis.facts import DiskFacts

Value = TypeVar("Value")

DISK_SPANS_S: Final = (30, 300, 3600)
EXTRAPOLATION_MAX: Final = 24
"""A forecast reaches at most this many times as far as the observation that it rests on."""


class Trend(Generic[Value]):
    """A sliding window of samples over the last `span_s`, at most one per `step_s`.

    It also keeps the newest sample from before the window.
    """

    def __init__(self, span_s: float, step_s: float = 1.0) -> None:
        self._span_s = span_s
        self._step_s = step_s
        self._samples = deque[tuple[float, Value]]()

    def note(self, value: Value, now_s: float) -> None:
        samples = self._samples
        if not samples or now_s - samples[-1][0] >= self._step_s:
            samples.append((now_s, value))
        while len(samples) > 1 and samples[1][0] <= now_s - self._span_s:
            samples.popleft()

    def at(self, time_s: float) -> tuple[float, Value] | None:
        """The newest sample that was taken at or before `time_s`, or None."""
        return next((sample for sample in reversed(self._samples) if sample[0] <= time_s), None)

    def earlier(self, now_s: float) -> Value | None:
        """The value that was sampled at least `span_s` ago, or None if no sample is that old."""
        sample = self.at(now_s - self._span_s)
        return None if sample is None else sample[1]


def full_in_ms(free: Trend[int], free_bytes: int, now_s: float) -> int | None:
    """The time until a disk will be full, or None if there is no forecast.

    Free space must have shrunk in both halves of an observed span, and the slower half counts. So
    one large file gives no forecast.
    """
    for span_s in DISK_SPANS_S:
        middle = free.at(now_s - span_s / 2)
        first = middle and free.at(middle[0] - span_s / 2)
        if middle is None or first is None:
            return None
        bytes_per_s = min(
            (first[1] - middle[1]) / (middle[0] - first[0]),
            (middle[1] - free_bytes) / (now_s - middle[0]),
        )
        if free_bytes < bytes_per_s * span_s * EXTRAPOLATION_MAX:
            return max(1, round(1000 * free_bytes / bytes_per_s))
    return None


def is_filling(disk: DiskFacts) -> bool:
    """Whether a disk is nearly full, or will soon be full."""
    is_short = is_low(disk.free_bytes, disk.size_bytes)
    return not disk.is_full and (is_short or disk.full_in_ms is not None)

"""Ranges of keys that hold no row, as earlier scans found them.

    deleted  deleted  deleted  row  row
    ▲ start of a queue         ▲ the next scan starts here

RocksDB keeps a deleted row until a compaction, and each scan reads it again. So the first item of a
queue (an inbox, the timers) would cost more with each item that has left the queue.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from typing import Final

RANGES_MAX: Final = 1024


class EmptyRanges:
    """The key ranges of one family that are known to hold no rows.

    The owner must report every write. The ranges `[start, end)` do not touch each other.
    """

    __slots__ = ("_ends", "_starts")

    def __init__(self) -> None:
        self._starts: list[bytes] = []
        self._ends: dict[bytes, bytes] = {}
        """The ranges by their start, in the order of their last use."""

    def __bool__(self) -> bool:
        return bool(self._starts)

    def skip(self, start: bytes) -> bytes:
        """The first key from `start` on that may have a row."""
        at = bisect_right(self._starts, start) - 1
        return start if at < 0 else max(start, self._ends[self._starts[at]])

    def start_before(self, key: bytes) -> bytes:
        """The start of the last range that begins before `key`, or else the lowest key."""
        at = bisect_left(self._starts, key)
        return self._starts[at - 1] if at else b""

    def add(self, start: bytes, end: bytes) -> None:
        """Note that `[start, end)` has no row."""
        if start >= end:
            return
        first = bisect_right(self._starts, start)
        if first and self._ends[self._starts[first - 1]] >= start:
            first -= 1
            start = self._starts[first]
        stop = bisect_right(self._starts, end)
        for joined in self._starts[first:stop]:
            end = max(end, self._ends.pop(joined))
        self._starts[first:stop] = [start]
        self._ends[start] = end
        if len(self._ends) > RANGES_MAX:
            oldest = next(iter(self._ends))
            del self._ends[oldest]
            del self._starts[bisect_left(self._starts, oldest)]

    def note(self, key: bytes, *, has_row: bool) -> None:
        """Note a write or a deletion. A written key splits its range. A deleted key extends the
        ranges beside it.
        """
        at = bisect_right(self._starts, key) - 1
        end = self._ends[self._starts[at]] if at >= 0 else b""
        if has_row and key < end:
            start = self._starts.pop(at)
            del self._ends[start]
            self.add(start, key)
            self.add(key + b"\x00", end)
        elif not has_row and (end == key or key + b"\x00" in self._ends):
            self.add(key, key + b"\x00")

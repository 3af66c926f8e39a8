"""Caches the newest records of the loglets that this node sequences, for readers on the same node.

The leader of a partition usually writes and reads its own log, so it reads records that this
process had in memory a millisecond ago. Reading them from a log server would double the traffic of
the append path. One limit in bytes covers all loglets, and the oldest runs are dropped first. The
cache contains whole store groups, so readers need no rule except "below the global tail".

A run that was read is seldom needed again, except by the backup a few seconds later. So such runs
are already dropped when a quarter of the limit is used.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict, deque
from dataclasses import dataclass, field
from typing import Final

from restate_node.types.ids import LogletId
from restate_node.types.log.offsets import LogletOffset
from restate_node.types.messages.log import StoredRun

RUN_OVERHEAD_BYTES: Final = 200
"""Memory of a run in addition to its body. Without it, a million tiny runs would count as almost
nothing.
"""
COMPACT_ABOVE: Final = 64


@dataclass(slots=True)
class _CachedRuns:
    """The cached runs of records of one loglet.

    The runs before index `head` are evicted, but are deleted from the lists only now and then,
    because deleting the first item of a list takes linear time. A deque would not support
    bisection.
    """

    runs: list[StoredRun | None] = field(default_factory=list[StoredRun | None])
    offsets: list[int] = field(default_factory=list[int])
    head: int = 0
    read_below: int = 0
    """A reader has received the runs that begin before this offset."""

    @property
    def oldest_was_read(self) -> bool:
        return self.offsets[self.head] < self.read_below

    def drop_first(self) -> int:
        """Drop the oldest run, and return the bytes that it used."""
        run = self.runs[self.head]
        assert run is not None, "a dropped run was dropped again"
        self.runs[self.head] = None
        self.head += 1
        if self.head > COMPACT_ABOVE and self.head * 2 > len(self.runs):
            del self.runs[: self.head], self.offsets[: self.head]
            self.head = 0
        return cost(run)

    def find(self, offset: LogletOffset) -> int | None:
        """Index of the run that contains the offset."""
        index = bisect_right(self.offsets, offset, lo=self.head) - 1
        if index < self.head:
            return None
        run = self.runs[index]
        assert run is not None, "a dropped run was found"
        return index if offset < run.first_offset + run.count else None


class RecordCache:
    """Caches runs of records by loglet, in offset order. The oldest run is evicted first."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._quarter_bytes = bytes_max // 4
        self._bytes = 0
        self._loglets = defaultdict[LogletId, _CachedRuns](_CachedRuns)
        self._order: deque[_CachedRuns] = deque()

    @property
    def size_bytes(self) -> int:
        return self._bytes

    def add(self, loglet: LogletId, run: StoredRun) -> None:
        """Cache a run of records. The runs of one loglet MUST be added in offset order."""
        size_bytes = cost(run)
        if size_bytes > self._quarter_bytes:
            self.forget(loglet)
            return
        runs = self._loglets[loglet]
        runs.runs.append(run)
        runs.offsets.append(run.first_offset)
        self._order.append(runs)
        self._bytes += size_bytes
        while self._bytes > self._quarter_bytes and (
            self._bytes > self._bytes_max or self._order[0].oldest_was_read
        ):
            self._bytes -= self._order.popleft().drop_first()

    def read(
        self, loglet: LogletId, first: LogletOffset, tail: LogletOffset, bytes_max: int
    ) -> list[StoredRun]:
        """Return the cached runs of records from offset `first` up to `tail`, without gaps.

        Empty if `first` is not cached. The first run may begin before `first`, and the last may end
        after `tail`.
        """
        runs = self._loglets.get(loglet)
        index = runs.find(first) if runs is not None else None
        if runs is None or index is None:
            return []
        found: list[StoredRun] = []
        for position in range(index, len(runs.runs)):
            run = runs.runs[position]
            if run is None or run.first_offset >= tail or (found and bytes_max < len(run.body)):
                break
            bytes_max -= len(run.body)
            found.append(run)
            runs.read_below = max(runs.read_below, run.first_offset + 1)
        return found

    def read_newest(
        self, loglet: LogletId, first: LogletOffset, tail: LogletOffset
    ) -> StoredRun | None:
        """The newest cached run of records if it covers exactly `[first, tail)`, otherwise None."""
        runs = self._loglets.get(loglet)
        if runs is None or not runs.runs:
            return None
        run = runs.runs[-1]
        if run is None or run.first_offset != first or first + run.count != tail:
            return None
        runs.read_below = tail
        return run

    def forget(self, loglet: LogletId) -> None:
        """Evict all records of a loglet, because it is sealed or its cache would have a gap."""
        runs = self._loglets.pop(loglet, None)
        if runs is None:
            return
        self._bytes -= sum(cost(run) for run in runs.runs if run is not None)
        self._order = deque(other for other in self._order if other is not runs)


def cost(run: StoredRun) -> int:
    """The bytes that a run of records counts towards the size limit of the cache."""
    return len(run.body) + RUN_OVERHEAD_BYTES

"""The trace of a run: a hash of all events, and the last lines for readers.

Two runs with one seed must be equal, and the hash checks that. It includes every event of the
network, the disks and the nemesis, with its virtual time and the loop's step number. So a
difference in scheduling changes the hash at the next event, even if no result changes. Only the
newest `lines_max` lines are kept: all lines of an hour would not fit into memory, and the last ones
explain a failure.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from hashlib import blake2b

TraceSink = Callable[[str], None]

Tracer = Callable[[str], None]
"""Adds an event to the trace of a run."""

LINES_MAX = 2_000


class Trace:
    """Running hash and tail of a run's events."""

    __slots__ = ("_hash", "_lines", "count", "sink")

    def __init__(self, lines_max: int = LINES_MAX, sink: TraceSink | None = None) -> None:
        assert lines_max > 0
        self._hash = blake2b(digest_size=16)
        self._lines: deque[str] = deque(maxlen=lines_max)
        self.sink = sink
        self.count = 0

    def record(self, line: str) -> None:
        """Feed one event; the order of calls is part of the hash."""
        self._hash.update(line.encode())
        self._hash.update(b"\n")
        self._lines.append(line)
        self.count += 1
        if self.sink is not None:
            self.sink(line)

    def digest(self) -> str:
        """Hexadecimal hash of all events so far; recording may go on."""
        return self._hash.hexdigest()

    def tail(self, lines: int = 50) -> list[str]:
        """The newest lines, oldest first."""
        return list(self._lines)[-lines:]

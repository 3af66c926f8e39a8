"""The receive window of one HTTP/2 stream, which adapts to the speed of its connection.

A peer sends one window in a round trip. So whenever the reader has taken half of the window, it
gets the size that the reader's pace needs for `ROUND_TRIPS` round trips. What exceeds the first
size is borrowed from the memory budget.

Invariants: a window never waits for memory, and never falls below its first size, so each stream
can complete; the loan covers all further bytes that the peer may have sent.

Driven by `http2_exchange` and `services.http2`.
"""

from __future__ import annotations

from typing import Final

from restate_node.runtime.memory_budget import MemoryBudget

FIRST_WINDOW_BYTES: Final = 65_535
"""The first size of a window: the default of the standard."""
GROWN_BYTES_MAX: Final = 16 * 1024 * 1024
ROUND_TRIPS: Final = 8
UNKNOWN_ROUND_TRIP_S: Final = 1.0
"""The round trip that is assumed until the peer confirms our settings. If the peer fills a window
before that, the window limits it."""
_ELAPSED_S_MIN: Final = 1e-4


class ReceiveWindow:
    """The flow-control window of one incoming HTTP/2 stream. Its owner must `close` it."""

    __slots__ = ("_first_bytes", "_loan_bytes", "_memory", "_open_bytes", "_since_s", "_taken")

    def __init__(self, first_bytes: int, memory: MemoryBudget | None, now_s: float) -> None:
        """Create a window of `first_bytes`. It can grow only by borrowing from `memory`."""
        self._first_bytes = self._open_bytes = first_bytes
        self._memory = memory
        self._since_s = now_s
        self._loan_bytes = self._taken = 0

    def take(self, count: int) -> bool:
        """Count bytes that the reader has taken. True if it is time to `renew`."""
        self._taken += count
        return self._taken >= self._open_bytes // 2

    def renew(self, now_s: float, round_trip_s: float, rest_bytes: int | None = None) -> int:
        """Resize the window, and return the increment to grant the peer, which may be 0.

        `rest_bytes` is how many more bytes the reader expects, if that is known.
        """
        pace = self._taken / max(now_s - self._since_s, _ELAPSED_S_MIN)
        wanted_bytes = min(int(pace * round_trip_s * ROUND_TRIPS), GROWN_BYTES_MAX)
        if rest_bytes is not None:
            wanted_bytes = min(wanted_bytes, rest_bytes)
        left_bytes = self._open_bytes - self._taken
        if self._memory is not None:
            kept_bytes = max(0, left_bytes - self._first_bytes)
            self._memory.repay(self._loan_bytes - kept_bytes)
            more_bytes = wanted_bytes - self._first_bytes - kept_bytes
            self._loan_bytes = kept_bytes + self._memory.lend(more_bytes)
        self._open_bytes = max(left_bytes, self._first_bytes + self._loan_bytes)
        self._taken, self._since_s = 0, now_s
        return self._open_bytes - left_bytes

    def close(self) -> None:
        """Return the borrowed memory to the budget, as further bytes are dropped. Idempotent."""
        if self._loan_bytes and self._memory is not None:
            self._memory.repay(self._loan_bytes)
        self._memory, self._loan_bytes = None, 0

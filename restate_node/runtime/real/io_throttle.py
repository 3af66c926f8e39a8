"""Slows down transfers of large files while the node is busy.

A snapshot can wait, an append cannot. Both need CPUs, disk and the interpreter's lock, and an
unlimited copy would take all of them. So the threads of a transfer call `wait` after each piece.
The node counts as busy while its loop computes for more than `BUSY_SHARE` of the time, or while its
logs make more than `BUSY_SYNCS_PER_S` syncs. (If the disk is the bottleneck, syncs are slow, so
their number stays low.) Then all transfers together move `BUSY_BYTES_PER_S_MAX`, one piece at a
time. Otherwise they have no limit.

    piece ─▶ since the last poll, did the node ─┬─ little ─▶ go on
                                                └─ much   ─▶ take turns, and rest after each

A transfer between nodes passes through the loop, so at full speed it makes an idle node look busy.
The slow pace reveals that, because the loop is idle then. After this only syncs count for
`OWN_WORK_S`; otherwise such a transfer would rest for half of its time.

Rejected: a lower priority of these threads. If such a thread holds the interpreter's lock and gets
no CPU, the loop has to wait for it, whatever the priority of the loop.

`observe` is called on the loop, `wait` and `synced` on threads.
"""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable
from typing import Final

BUSY_SHARE: Final = 0.25
"""The share of the time above which the loop counts as busy. An idle loop is at 0.02; one that
competes for a CPU gets less of it than it wants."""
BUSY_SYNCS_PER_S: Final = 20.0
BUSY_BYTES_PER_S_MAX: Final = 64 * 1024 * 1024
POLL_SECONDS_MIN: Final = 0.1
"""The shortest span over which the load is judged, because an idle node also works in bursts."""
OWN_WORK_S: Final = 2.0


class IoThrottle:
    """Slows down all transfers of one disk."""

    def __init__(
        self,
        monotonic: Callable[[], float] = time.monotonic,
        rest: Callable[[float], None] = time.sleep,
    ) -> None:
        self._monotonic = monotonic
        self._rest = rest
        self._computed: Callable[[], float] | None = None
        self._state = threading.Lock()
        self._turns = threading.Lock()
        self._last_poll = self._last_computed = 0.0
        self._syncs = self._last_syncs = 0
        self._is_busy = False
        self._own_work_until = 0.0

    def observe(self, computed: Callable[[], float] | None = None) -> None:
        """Measure whether the node is busy. It is cheap: call it before each file transfer.

        `computed` returns the CPU time of the event loop. Without it, the caller must be on the
        loop's thread.
        """
        if self._computed is None:
            self._computed = computed or _clock_of_this_thread()
        self._node_is_busy(self._computed)

    def wait(self, size_bytes: int) -> None:
        """Pause a transfer while the node is busy. Call this after each piece, with its size."""
        assert self._computed is not None, "observe first"
        if self._node_is_busy(self._computed):
            with self._turns:
                self._rest(size_bytes / BUSY_BYTES_PER_S_MAX)

    def synced(self) -> None:
        """Count one sync of a log. Simultaneous calls from several threads may count as one."""
        self._syncs += 1

    def _node_is_busy(self, computed: Callable[[], float]) -> bool:
        with self._state:
            now = self._monotonic()
            span = now - self._last_poll
            if span >= POLL_SECONDS_MIN:
                total, syncs = computed(), self._syncs
                share = (total - self._last_computed) / span
                rate = (syncs - self._last_syncs) / span
                computes = share > BUSY_SHARE and now >= self._own_work_until
                was_busy, self._is_busy = self._is_busy, computes or rate > BUSY_SYNCS_PER_S
                if was_busy and not self._is_busy and share <= BUSY_SHARE:
                    self._own_work_until = now + OWN_WORK_S
                self._last_poll, self._last_computed, self._last_syncs = now, total, syncs
            return self._is_busy


def _clock_of_this_thread() -> Callable[[], float]:
    """The CPU clock of the calling thread.

    On macOS it is the clock of the whole process, which also counts the file transfers. That only
    makes the transfers pause more often.
    """
    if sys.platform == "darwin" or not hasattr(time, "pthread_getcpuclockid"):
        return time.process_time
    clock = time.pthread_getcpuclockid(threading.get_ident())
    return lambda: time.clock_gettime(clock)

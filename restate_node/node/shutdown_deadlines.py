"""How a node divides `shutdown-timeout`.

    0 ─── running steps may end ──────────────────────── 7/8 ─── 1
    0 ─── open requests may end ─────────── 3/4           └ no wait for steps or members

Each wait ends as soon as its work is done, and the partitions are handed over in the remaining
time. So a call that waits for hours delays the hand-over, but cannot use up its time.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from restate_node.types.options.node import NodeOptions

SHORT_CALLS_S_MAX: Final = 3.75


@dataclass(frozen=True, slots=True)
class ShutdownDeadlines:
    """The deadlines of a stop, counted from its beginning."""

    short_calls_s: float
    """Until then, a call whose client waits may still begin steps on this node."""
    requests_s: float
    processes_s: float

    @classmethod
    def of(cls, options: NodeOptions) -> ShutdownDeadlines:
        timeout_s = options.shutdown_timeout_ms / 1000
        requests_s = timeout_s * 3 / 4
        return cls(min(SHORT_CALLS_S_MAX, requests_s), requests_s, timeout_s * 7 / 8)

    def requests_left_s(self, spent_s: float) -> float:
        """The time for open requests from now on. Some is left even after the longest step."""
        return max(self.requests_s - spent_s, (self.processes_s - self.requests_s) / 2)

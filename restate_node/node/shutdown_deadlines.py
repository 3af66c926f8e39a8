"""How a node divides `shutdown-timeout`.

    0 ─── open requests may end ─── 3/4 ─── the others get 503 ─── 7/8 ─── 1
                                                                    └ no wait for steps or members

Each step ends as soon as its work is done, and the partitions are handed over in the remaining
time. So a call that waits for hours delays the hand-over, but cannot use up its time.
"""

from __future__ import annotations

from dataclasses import dataclass

from restate_node.types.options.node import NodeOptions


@dataclass(frozen=True, slots=True)
class ShutdownDeadlines:
    """The deadlines of a stop, counted from its beginning."""

    requests_s: float
    processes_s: float

    @classmethod
    def of(cls, options: NodeOptions) -> ShutdownDeadlines:
        timeout_s = options.shutdown_timeout_ms / 1000
        return cls(timeout_s * 3 / 4, timeout_s * 7 / 8)

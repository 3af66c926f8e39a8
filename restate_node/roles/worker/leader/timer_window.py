"""Divides the timers that a node has on their way through the log among its partitions.

A new call waits until the records before it are applied, and all partitions share one loop. With a
limit for each partition alone, that wait would grow with the partitions whose timers are due.

Driven by `timers`.
"""

from __future__ import annotations

from typing import Final

NODE_TIMERS_MAX: Final = 128
SHARE_MIN: Final = 8
"""Each partition gets this many, also beyond the limit: smaller batches cost more for each."""


class TimerWindow:
    """One per worker."""

    def __init__(self) -> None:
        self._sharing: set[object] = set()

    def share_of(self, owner: object) -> int:
        """How many timers the owner of a backlog may have on their way. It counts until `leave`."""
        self._sharing.add(owner)
        return max(SHARE_MIN, NODE_TIMERS_MAX // len(self._sharing))

    def leave(self, owner: object) -> None:
        """The owner has no backlog."""
        self._sharing.discard(owner)

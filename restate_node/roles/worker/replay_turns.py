"""Shares each turn of the event loop among the partitions of a node that apply records.

    one busy partition    │ A A A A A A A A │ other work │ A A A A …
    many that catch up    │ A A A A A A A A B C D │ other work │ A A A A …

Records that are applied in one turn stay together afterwards: their calls share writes to sockets,
appends and syncs. So long turns save processor time. But all partitions have one budget, so that
many of them do not keep the loop from its heartbeats.

Driven by `replay`.
"""

from __future__ import annotations

import asyncio
from typing import Final

TURN_S_MAX: Final = 0.010


class ReplayTurns:
    """One per worker. When the budget is spent, each partition still applies one slice per turn."""

    def __init__(self) -> None:
        self._turn = 0
        self._spent_s = 0.0

    def spend(self, seconds: float) -> bool:
        """Count the time of a slice. Returns True if the turn has no room for another like it."""
        self._spent_s += seconds
        return self._spent_s + seconds > TURN_S_MAX

    async def next_turn(self) -> None:
        """Let other tasks run. The first caller that continues renews the budget."""
        turn = self._turn
        await asyncio.sleep(0)
        if self._turn == turn:
            self._turn, self._spent_s = turn + 1, 0.0

"""Shares each turn of the event loop among the partitions of a node.

    one busy partition    │ A A A │ other work │ A A A │ other work │ …
    many that catch up    │ A A A │ other work │ B B B │ other work │ C D D │ …

Records that are applied in one turn stay together afterwards: their calls share writes to sockets,
appends and syncs. So long turns save CPU time. But all partitions have one budget, so that
many of them do not keep the loop from its heartbeats.

Driven by `applier` for records, and by `manager` for the pages of queries. The invoker has a second
budget, for the state and the journals that its attempts begin with. A thread would not help with
those: the binding of RocksDB holds the interpreter lock while a scan waits for the disk.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from operator import itemgetter
from typing import Final, TypeVar

PARTITIONS_TURN_S_MAX: Final = 0.010

Result = TypeVar("Result")


class LoopBudget:
    """Limits the time that partitions take in each turn of the loop.

    All partitions of a node share it.
    """

    def __init__(self) -> None:
        self._spent_s = 0.0
        self._round = 0
        self._line: list[tuple[int, asyncio.Future[None]]] = []
        """The waiting tasks, each with the round in which it began to wait."""

    async def room_for(self, seconds: float) -> None:
        """Wait until the budget has room for a step that may take this long. Cancellation-safe."""
        assert seconds <= PARTITIONS_TURN_S_MAX, "a step fits into a turn"
        since = self._round
        while self._spent_s + seconds > PARTITIONS_TURN_S_MAX:
            loop = asyncio.get_running_loop()
            if not self._line:
                loop.call_soon(self._wake)
            self._line.append((since, renewed := loop.create_future()))
            await renewed

    def spend(self, seconds: float) -> None:
        """Count the time that a step took."""
        self._spent_s += seconds

    async def run(self, step: Callable[[], Result], now_s: Callable[[], float]) -> Result:
        """Wait until some budget is left, call `step`, and charge its duration to the budget.

        Does not yield to the event loop between the end of `step` and the return.
        """
        if self._spent_s > PARTITIONS_TURN_S_MAX:
            await self.room_for(0)
        began_s, result = now_s(), step()
        self._spent_s += now_s() - began_s
        return result

    def _wake(self) -> None:
        """Renew the budget, and wake the waiting tasks.

        The renewal comes right before they run, so no other task can spend it first. Tasks that
        have waited since earlier rounds run first. The first waiter of a round has usually spent
        the previous budget, so it runs last in its round.
        """
        asyncio.get_running_loop().call_soon(self._renew)
        (first, *others), self._line = self._line, []
        self._round += 1
        for _, renewed in sorted((*others, first), key=itemgetter(0)):
            if not renewed.done():
                renewed.set_result(None)

    def _renew(self) -> None:
        self._spent_s = 0.0

"""Lets backlogs into the log in portions, so that other calls stay fast.

    a backlog waits for room ─▶ writes a portion ─▶ the next portion follows when
                                                    ├ this one is applied, or
                                                    ├ the loop is idle, or
                                                    └ `PORTION_S_MAX` have passed

A new call waits until the records before it are applied, and all partitions share one loop. So the
due timers of all partitions share one `Pace`, and each large fan-out has its own. While a slow log
leaves the loop idle, further portions delay no call. The time limit keeps a partition without a
working log from stopping the others.

Small portions take up to twice the processor time for each item. So they grow, unless clients send
requests beside a backlog. And each timer that is set makes room for one that is due. Otherwise a
steady stream of timers could never catch up after a pause.

Driven by `leader.timers` and `invoker.fan_out`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf
from typing import Final

from restate_node.types.ids import PartitionId

CALL_UNITS: Final = 4
"""The work of a call. One unit is that of deleting an invocation."""
SMALL_UNITS: Final = 4 * CALL_UNITS
LARGE_UNITS: Final = 64 * CALL_UNITS
ROOM_UNITS_MAX: Final = 2 * LARGE_UNITS
SMALL_FOR_S: Final = 10.0
"""After a request that has arrived while a backlog waited."""
PORTION_S_MAX: Final = 0.020
OVER_AFTER_S: Final = 0.5
"""Without a portion for this long, a backlog is over. The next one begins with a small portion."""
LOOK_S: Final = 0.001
BUSY_S_MIN: Final = LOOK_S / 4
"""A loop that uses less processor time between two looks is idle."""


class Portions:
    """What the paces of a node share. One per worker."""

    def __init__(self, loop_processor_s: Callable[[], float] = lambda: 0.0) -> None:
        self.loop_processor_s = loop_processor_s
        self.waiting_backlogs = 0
        self.small_until_s = -inf
        self.of_timers = Pace(self)

    def note_request(self, now_s: float) -> None:
        """A client's request goes into a log."""
        if self.waiting_backlogs:
            self.small_until_s = now_s + SMALL_FOR_S


class Pace:
    """The room of one or more backlogs. They subtract what they write from `units`."""

    def __init__(self, portions: Portions) -> None:
        self.units = 0
        self._portions = portions
        self._line = asyncio.Lock()
        self._owner: PartitionId | None = None
        """The partition whose portion is on its way."""
        self._portion_units = 0
        self._began_s = -inf

    def add(self, units: int) -> None:
        """Make more room. It expires unless a backlog uses it."""
        self.units = min(self.units + units, ROOM_UNITS_MAX)

    async def room(self, partition: PartitionId) -> None:
        """Wait until `units` is positive. Backlogs take turns. Cancellation-safe."""
        self._portions.waiting_backlogs += 1
        try:
            async with self._line:
                await self._wait(partition)
        finally:
            self._portions.waiting_backlogs -= 1

    def applied(self, partition: PartitionId) -> None:
        """What the partition has written is applied. A term that ends need not call this."""
        if partition == self._owner:
            self._owner = None

    async def _wait(self, partition: PartitionId) -> None:
        now_s, processor_s = asyncio.get_running_loop().time, self._portions.loop_processor_s
        if now_s() > self._began_s + OVER_AFTER_S:
            self.units = self._portion_units = 0
        while self._owner is not None and now_s() < self._began_s + PORTION_S_MAX:
            if self.units >= SMALL_UNITS:
                return
            used_s = processor_s()
            await asyncio.sleep(LOOK_S)
            if processor_s() - used_s < BUSY_S_MIN:
                break
        self._owner, self._began_s = partition, now_s()
        units_max = SMALL_UNITS if self._began_s < self._portions.small_until_s else LARGE_UNITS
        self._portion_units = min(self._portion_units + SMALL_UNITS, units_max)
        self.add(self._portion_units)

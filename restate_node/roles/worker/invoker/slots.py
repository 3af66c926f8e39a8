"""The limits that the invokers of a node share. They bound its memory, however many partitions it
leads.

    running   a run holds a slot; invokers that wait for one take turns
    queued    the other runs; above the limit, leaders refuse new calls

Invariant: while a slot is free, no invoker waits for one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

SLOTS_MAX: Final = 24_000
"""The default limit of a partition, times the default number of partitions."""


class Slots:
    """One per node. Invokers keep the counts."""

    def __init__(self, queued_max: int) -> None:
        self.running_count = 0
        self.queued_count = 0
        self._queued_max = queued_max
        self._turns: dict[Callable[[], None], None] = {}

    @property
    def has_free(self) -> bool:
        """Whether another run may begin."""
        return self.running_count < SLOTS_MAX

    @property
    def are_queues_full(self) -> bool:
        """Whether queued runs have used up their memory."""
        return self.queued_count >= self._queued_max

    def wait(self, on_free: Callable[[], None]) -> None:
        """Call `on_free` once, after a `release`. A caller that waits already keeps its place."""
        self._turns[on_free] = None

    def release(self, count: int) -> None:
        """Free slots, and offer them to the waiting invokers."""
        self.running_count -= count
        while self._turns and self.has_free:
            on_free = next(iter(self._turns))
            del self._turns[on_free]
            on_free()

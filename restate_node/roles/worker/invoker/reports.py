"""The reports of one run on their way into the journal.

reported ─▶ written: in the log, and no longer in memory ─▶ stored: in the journal
"""

from __future__ import annotations

import asyncio

from restate_node.runtime.memory_budget import Reservation


class PendingReports:
    """It frees the run's memory when all are written. Its waits are cancellation-safe."""

    unwritten = 0
    _changed: asyncio.Event | None = None
    """Only a run that waits needs it."""

    def __init__(self, memory: Reservation) -> None:
        self._memory = memory
        self.unstored: list[int] = []
        """The number of entries in each."""

    def add(self, entries: int) -> None:
        self.unstored.append(entries)
        self.unwritten += 1

    def written(self) -> None:
        """The oldest unwritten one is in the log, or will never be."""
        self.unwritten -= 1
        if not self.unwritten:
            self._memory.clear()
            if self._changed is not None:
                self._changed.set()

    def stored(self) -> None:
        """The oldest one is in the journal."""
        del self.unstored[:1]
        if self._changed is not None:
            self._changed.set()

    async def all_stored(self) -> None:
        while self.unstored:
            self._changed = asyncio.Event()
            await self._changed.wait()

    async def all_written(self) -> None:
        while self.unwritten:
            self._changed = asyncio.Event()
            await self._changed.wait()

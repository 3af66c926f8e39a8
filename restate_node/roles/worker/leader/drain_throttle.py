"""Limits how fast the partitions of a node drain their backlogs (`roles.worker.leader.ingestion`).

One partition drains at a time, and its turn lasts until the log has returned its record. A busy
node therefore drains more slowly, whatever the number of its partitions. While bursts arrive there
is a pause before each turn, which leaves most of the CPU to accepting them.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Final

BURST_PAUSE_S: Final = 0.25


class DrainThrottle:
    """Lets one partition of a node drain its backlog at a time. Each node has one."""

    def __init__(self) -> None:
        self._turn = asyncio.Lock()
        self._saw_burst = False

    def note_burst(self) -> None:
        self._saw_burst = True

    @asynccontextmanager
    async def turn(self) -> AsyncGenerator[None]:
        """Wait for the turn to drain. Callers get their turns in the order in which they ask."""
        async with self._turn:
            if self._saw_burst:
                self._saw_burst = False
                await asyncio.sleep(BURST_PAUSE_S)
            yield

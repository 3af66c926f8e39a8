"""Limits how many pieces of large values a node moves at a time.

Each value moves one piece at a time. But the pieces of a hundred values would meet in one write of
the log or one turn of the loop, and small calls would wait behind them.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import ExitStack, asynccontextmanager
from typing import Final

PIECES_MAX: Final = 8
SLOT_S_MAX: Final = 0.25
"""The longest time that a piece holds a slot. If it waits longer, for a log or a leader, it gives
its slot to the next one."""


class TransferLimiter:
    """Limits how many pieces of large values are transferred at a time, in order of arrival.

    A node has one limiter for clients' requests, and one for all other transfers.
    """

    def __init__(self) -> None:
        self._slots = asyncio.Semaphore(PIECES_MAX)

    @asynccontextmanager
    async def slot(self) -> AsyncGenerator[None]:
        """Hold a concurrency slot for the transfer of one piece. Cancellation-safe."""
        await self._slots.acquire()
        with ExitStack() as held:
            held.callback(self._slots.release)
            held.callback(asyncio.get_running_loop().call_later(SLOT_S_MAX, held.close).cancel)
            yield

"""Spreads a long iteration over several turns of the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from time import thread_time
from typing import Final, TypeVar

T = TypeVar("T")

TURN_S_MAX: Final = 0.005


async def in_turns(items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, and let other tasks run whenever the caller has used up its turn.

    A pause after each item would take too long on a busy loop.
    """
    began_s = thread_time()
    for item in items:
        yield item
        if thread_time() - began_s > TURN_S_MAX:
            await asyncio.sleep(0)
            began_s = thread_time()

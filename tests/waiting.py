"""Waiting for what has no event of its own, in real or in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from inspect import isawaitable

WAIT_S_MAX = 30.0
POLL_S = 0.01


async def until(condition: Callable[[], object], within_s: float = WAIT_S_MAX) -> float:
    """Wait until the condition holds, and return how long that took. Raises TimeoutError.

    The condition may be a coroutine function.
    """
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    async with asyncio.timeout(within_s):
        while not (await found if isawaitable(found := condition()) else found):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
    return loop.time() - began_s

"""Waiting for what has no event of its own, in real or in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from inspect import isawaitable
from pathlib import Path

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


def whole_lines(file: Path, start: int = 0) -> list[str]:
    """Of a file that another process appends to. A write that crosses a page becomes visible in two
    parts, and a kill between them leaves only the first.
    """
    return file.read_bytes()[start:].rpartition(b"\n")[0].decode(errors="replace").splitlines()

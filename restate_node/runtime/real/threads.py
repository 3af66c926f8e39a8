"""Runs work on a thread. The caller always waits for its end, even if it is cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

Result = TypeVar("Result")


async def finish_in_thread(
    work: Callable[[], Result], threads: ThreadPoolExecutor | None = None
) -> Result:
    """The result of `work` on one of `threads`, or of the loop's own.

    Cancelled, it waits for the thread all the same: a file must not be closed, and its number given
    to another file, while a thread still reads from it.
    """
    return await finish(asyncio.get_running_loop().run_in_executor(threads, work))


async def finish(work: Awaitable[Result]) -> Result:
    """The result of `work`. A cancellation reaches only the caller, after `work` has ended."""
    running = asyncio.ensure_future(work)
    running.add_done_callback(forget)
    try:
        return await asyncio.shield(running)
    except asyncio.CancelledError:
        await asyncio.wait([running])
        raise


def forget(ended: asyncio.Future[Result]) -> None:
    """Retrieve the error of a future that may have no waiter, so that asyncio does not log it."""
    if not ended.cancelled():
        ended.exception()

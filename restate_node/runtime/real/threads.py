"""Runs work on a thread, and decides what a cancellation of the caller means for it."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TypeVar

from restate_node.runtime.waiters import shielded

Result = TypeVar("Result")


async def finish_in_thread(
    work: Callable[[], Result], threads: ThreadPoolExecutor | None = None
) -> Result:
    """Run `work` in the pool `threads`, or in the loop's default pool, and return its result.

    If cancelled, it still waits for the thread: a file must not be closed, and its descriptor
    reused, while a thread still reads from it.
    """
    return await finish(asyncio.get_running_loop().run_in_executor(threads, work))


async def in_own_thread(work: Callable[[], Result], name: str) -> Result:
    """Run `work` on a new daemon thread, and return its result. For work that may never end.

    It queues behind no other work, and neither a cancellation nor the end of the process waits for
    it.
    """
    outcome = Future[Result]()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        try:
            outcome.set_result(work())
        except Exception as error:
            outcome.set_exception(error)

    # Wrap the future before the thread starts. If it were done already, Python 3.14 would return
    # its result without suspending, and the caller could not be cancelled.
    waiting = asyncio.wrap_future(outcome)
    threading.Thread(target=run, name=name, daemon=True).start()
    return await waiting


async def finish(work: Awaitable[Result]) -> Result:
    """Await `work`, shielded from cancellation. A cancellation is raised after `work` has ended."""
    running = asyncio.ensure_future(work)
    running.add_done_callback(forget)
    try:
        return await shielded(running)
    except asyncio.CancelledError:
        await asyncio.wait([running])
        raise


def forget(ended: asyncio.Future[Result]) -> None:
    """Retrieve the error of a future that may have no waiter, so that asyncio does not log it."""
    if not ended.cancelled():
        ended.exception()

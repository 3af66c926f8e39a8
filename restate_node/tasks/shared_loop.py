"""Event loops that outlast a job, for the async jobs that cannot run on the worker's loop.

A global client, such as an `httpx.AsyncClient`, keeps connections that belong to one loop. With a
new loop for each job, the next job would send its request, and then fail.

    a job in a reused process                   `ProcessLoop`
    an async task behind a plain decorator      `run_shared`
    an async task of Django                     `shared_loop`

The latter two begin in a thread, and may use blocking calls such as `delay`. So their loop is not
that of the node.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import copy_context
from functools import cache
from typing import Any, Final, TypeAlias

from restate_node.tasks.node_access import is_virtual

BLOCKED_S_MAX: Final = 2.0
"""If another job blocks the shared loop for so long, a job gets a loop of its own. The other job
may be waiting for this one.
"""

Work: TypeAlias = Coroutine[Any, Any, object]

_starting: Final = threading.Lock()


class ProcessLoop:
    """Runs one job at a time in the calling thread."""

    def __init__(self) -> None:
        self._runner = asyncio.Runner()

    def run(self, work: Work) -> object:
        """As `asyncio.run`, but the loop and its other tasks stay. Its threads do not."""
        with ThreadPoolExecutor() as threads:
            self._runner.get_loop().set_default_executor(threads)
            return self._runner.run(work, context=copy_context())


def run_shared(work: Work) -> object:
    """As `asyncio.run`, on the `shared_loop`, and in the caller's context."""
    if (loop := shared_loop()) is None:
        return asyncio.run(work)
    outcome = Future[object]()

    async def run() -> None:
        try:
            outcome.set_result(await work)
        except BaseException as error:  # `SystemExit` would end the loop.
            outcome.set_exception(error)

    asyncio.run_coroutine_threadsafe(run(), loop)
    return outcome.result()


def shared_loop() -> asyncio.AbstractEventLoop | None:
    """The loop that the threads of this process share. None while blocked, and in virtual time."""
    if is_virtual():
        return None
    with _starting:
        loop = _loop_of(os.getpid())
    loop.call_soon_threadsafe((has_answered := threading.Event()).set)
    return loop if has_answered.wait(BLOCKED_S_MAX) else None


@cache
def _loop_of(_process: int) -> asyncio.AbstractEventLoop:
    """A fork has none of the threads of its parent."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="async jobs", daemon=True).start()
    return loop

"""`request_timeout_s`: a timeout that runs only while the cluster cannot be reached.

A call may take hours, and outlast many short outages. `reconnecting_client` uses this for each
request.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from restate_node.client.errors import NotSentError

POLL_S_MIN: Final = 0.05
POLL_S_MAX: Final = 1.0


class Outage(NamedTuple):
    """The current outage of the cluster. Its duration is 0 while a node answers."""

    duration_s: float
    reason: str


@asynccontextmanager
async def outage_timeout(timeout_s: float, outage: Callable[[], Outage]) -> AsyncGenerator[None]:
    """Raise NotSentError once both the block and an outage have lasted `timeout_s`."""
    loop = asyncio.get_running_loop()

    def check() -> None:
        nonlocal timer
        if (left_s := timeout_s - outage().duration_s) > 0:
            timer = loop.call_later(min(max(left_s, POLL_S_MIN), POLL_S_MAX), check)
        else:
            deadline.reschedule(loop.time())

    timer = loop.call_later(timeout_s, check)
    try:
        async with asyncio.timeout(None) as deadline:
            yield
    except TimeoutError:
        raise NotSentError(f"request_timeout_s={timeout_s:g} is over: {outage().reason}") from None
    finally:
        timer.cancel()

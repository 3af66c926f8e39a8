"""Dials several addresses side by side, with staggered starts, as in RFC 8305.

An address that does not answer takes seconds to fail, and a worker must reconnect within its lease.
Such an address may be a balancer that has chosen a dead backend, so it is dialled again meanwhile.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from typing import Final, TypeAlias

from restate_node.client.errors import EmbeddingError, TransientConnectError
from restate_node.runtime.link.connection import LinkConnection

ATTEMPT_DELAY_S: Final = 0.5
"""The next dial begins after this time, or when the one before it has failed."""
REDIAL_DELAY_S: Final = 1.0
REDIALS_MAX: Final = 2

Dial: TypeAlias = Callable[[], Awaitable[LinkConnection]]
"""A function that opens one link. It MUST close the link if it is cancelled. Raises
TransientConnectError, EmbeddingError."""
Dials: TypeAlias = AsyncGenerator[Dial]


async def first_link(dials: Dials, problems: list[Exception]) -> LinkConnection | None:
    """Race the dials, and return the first link, or None. Adds their errors to `problems`."""
    tasks: list[asyncio.Task[None]] = []
    links: list[LinkConnection] = []

    async def attempt(dial: Dial) -> None:
        try:
            links.append(await dial())
        except (TransientConnectError, EmbeddingError) as problem:
            problems.append(problem)
        else:
            starter.cancel()

    async def start_all() -> None:
        first: dict[asyncio.Task[None], Dial] = {}
        async with aclosing(dials):
            async for dial in dials:
                tasks.append(asyncio.create_task(attempt(dial)))
                first[tasks[-1]] = dial
                await asyncio.wait(tasks[-1:], timeout=ATTEMPT_DELAY_S)
        for task, dial in first.items():
            for _ in range(REDIALS_MAX):
                await asyncio.wait([task], timeout=REDIAL_DELAY_S)
                if not task.done():
                    tasks.append(asyncio.create_task(attempt(dial)))
            await task

    starter = asyncio.create_task(start_all())
    try:
        await asyncio.wait([starter])
        return links.pop(0) if links else starter.result()
    finally:
        for task in (starter, *tasks):
            task.cancel()
        for link in links:
            link.close()

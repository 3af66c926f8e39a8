"""Decides when a processor may open its store: one at a time, with a pause before each.

Opening a store blocks the whole process for tens of milliseconds. A node that opened many in a row
would look dead to others.

No other node serves the calls of a single worker meanwhile. So it does not idle in the pauses, and
first opens the partitions for which calls wait.

Driven by `processor`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Collection
from contextlib import asynccontextmanager
from typing import Final

from restate_node.roles.worker.context import WorkerContext
from restate_node.runtime.waiters import wait_at_most
from restate_node.types.ids import PartitionId

PAUSE_S: Final = 0.004
PAUSE_TURNS: Final = 16
"""The pause before an opening, in turns of the loop: enough to answer a request."""
DEFERRED_S_MAX: Final = 0.5
"""The longest deferral of an opening: a partition that gets no leader must not keep the others
closed."""
ANSWER_S: Final = 0.05
"""The pause before the next store is opened, so that calls to a newly opened partition can finish.
Otherwise each of their steps would wait for the opening of another store. A call that needs another
store ends the pause."""


@asynccontextmanager
async def turn_to_open(context: WorkerContext, partition: PartitionId) -> AsyncGenerator[None]:
    """Wait for the partition's turn to open its store, and hold the turn within the block."""
    if context.neighbours is None or context.neighbours.workers() != 1:
        async with context.opening:
            await asyncio.sleep(PAUSE_S)
            yield
        return

    is_overdue, now_s = False, context.clock.monotonic
    due_s = now_s() + DEFERRED_S_MAX

    def is_next(awaited: Collection[PartitionId]) -> bool:
        return is_overdue or not awaited or partition in awaited

    while True:
        async with context.opening:
            if is_next(context.awaited.value):
                await wait_at_most(PAUSE_S, _run_ready_work())
            if is_next(context.awaited.value):  # A call may have arrived in the pause.
                yield
                return
        await wait_at_most(DEFERRED_S_MAX, context.awaited.until(is_next))
        is_overdue = not is_next(context.awaited.value) or now_s() >= due_s
        if not context.awaited.value:
            await wait_at_most(ANSWER_S, context.awaited.until(bool))


async def _run_ready_work() -> None:
    for _ in range(PAUSE_TURNS):
        await asyncio.sleep(0)

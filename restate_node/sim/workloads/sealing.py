"""Seals a log during a burst of writes. Most faults of a log appear where one segment ends and the
next begins.

A random seal would meet a write in flight only once in a hundred times. So a client that writes a
burst also requests a seal a few milliseconds later.
"""

from __future__ import annotations

import asyncio
from typing import Final

from restate_node.bifrost.errors import LogError, ReconfigurationError
from restate_node.bifrost.log import ANY_SEGMENT
from restate_node.sim.world import NodeIncarnation
from restate_node.types.ids import LogId

DELAY_SECONDS_MAX: Final = 0.006


async def seal_soon(life: NodeIncarnation, log: LogId) -> None:
    """Seal the open segment and begin the next one. Does not retry."""
    await asyncio.sleep(life.rng.uniform(0, DELAY_SECONDS_MAX))
    chain = life.node.cache.logs.value.chain(log)
    if chain is None:
        return
    try:
        await life.bifrost.reconfigure(log, chain.tail.index, ANY_SEGMENT)
    except (LogError, ReconfigurationError):
        return

"""A cluster that grows late, as the manual describes it:

n1 alone ─▶ it has trimmed its logs ─▶ the other hosts start ─▶ an operator raises the replication
"""

from __future__ import annotations

import asyncio
from typing import Final

from restate_node.sim.formation_run import provision
from restate_node.sim.history.events import TrimStarted
from restate_node.sim.operators.operator import Operator
from restate_node.sim.world import World

POLL_SECONDS: Final = 0.1
TRIMMED_LOGS_MAX: Final = 5
"""The growth waits until this many logs are trimmed, or all if there are fewer. Of many partitions,
some have none of the clients' keys, and so nothing to trim."""


async def grow(world: World, operator: Operator) -> None:
    """Grow from one host to all, and raise the replication. New replicas have no stores yet."""
    first, *others = world.hosts
    world.start(first)
    await provision(world, first)  # The other nodes of its list do not answer yet.
    history, partitions = world.recorder.history, set(range(world.options.partitions))
    wanted = min(len(partitions), TRIMMED_LOGS_MAX)
    while len(partitions & {t.log for t in history.of(TrimStarted)}) < wanted:  # noqa: ASYNC110
        await asyncio.sleep(POLL_SECONDS)
    for host in others:
        world.start(host)
    while not world.all_ready:  # noqa: ASYNC110 - virtual time
        await asyncio.sleep(POLL_SECONDS)
    await operator.restore()

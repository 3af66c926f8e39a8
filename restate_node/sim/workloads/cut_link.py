"""Writes to every partition through one end of a cut link, from the process that serves clients."""

from __future__ import annotations

import asyncio
from typing import Final

from restate_node.sim.checkers.link_failover import SECONDS_MAX
from restate_node.sim.history.links import CutLinkCallCommitted, CutLinkCallStarted
from restate_node.sim.workloads.state_writes import write_to
from restate_node.sim.world import NodeIncarnation
from restate_node.types.partitions import Partition

NOTICE_SECONDS: Final = 5.0
"""The time that nodes have to notice the cut."""
CUT_SECONDS: Final = NOTICE_SECONDS + SECONDS_MAX


async def run(life: NodeIncarnation) -> None:
    """Wait until the nodes have noticed the cut link, then write to every partition.

    Start this at the moment of the cut.
    """
    await asyncio.sleep(NOTICE_SECONDS)
    partitions = life.node.cache.partition_table.value.partitions.values()
    await asyncio.gather(*(_write(life, partition) for partition in partitions))


async def _write(life: NodeIncarnation, partition: Partition) -> None:
    number = life.recorder.next_number()
    life.record(CutLinkCallStarted, number, partition.id)
    if await write_to(life, life.node.parts.calls, partition):
        life.record(CutLinkCallCommitted, number)

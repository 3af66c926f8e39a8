"""What a node gives up by itself while it is demoted (`protocol.gossip.demotion`). The controller
may be unable to tell it anything.
"""

from __future__ import annotations

import asyncio
from typing import Final

from restate_node.node.parts import RunningNode
from restate_node.roles.metadata_server.service import MetadataServer

REPEAT_S: Final = 1.0
"""How often a demoted node steps down again: it may still win an election that was under way."""


async def step_down(running: RunningNode, server: MetadataServer | None) -> None:
    """Lead neither partitions nor the metadata store while demoted. Runs until cancelled.

    A partition's leader that waited for its successor would take the log back from it.
    """
    membership = running.membership
    while True:
        await membership.demoted.until(lambda _: membership.is_demoted)
        if running.worker is not None:
            running.worker.partitions.step_down()
        if server is not None:
            alive = {node.id for node in membership.alive.value}
            await server.hand_over(successors=alive - membership.out_of_reach.value)
        await asyncio.sleep(REPEAT_S)

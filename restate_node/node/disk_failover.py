"""What a node gives up by itself while its disk is failing. The controller moves its partitions."""

from __future__ import annotations

import asyncio
from typing import Final

from restate_node.cluster.membership import Membership
from restate_node.roles.metadata_server.service import MetadataServer
from restate_node.roles.worker.manager import PartitionManager
from restate_node.runtime.watch import first_change, revisions
from restate_node.types.ids import PlainNodeId

HAND_OVER_INTERVAL_S: Final = 5.0
"""The metadata store takes no writes during an attempt."""


async def leave_metadata(me: PlainNodeId, membership: Membership, server: MetadataServer) -> None:
    """Let a voter with a sound disk lead the metadata store. Runs until cancelled."""
    while True:
        disks = await membership.disks.until(lambda disks: me in disks.failing)
        await server.hand_over(successors=disks.sound)
        await asyncio.sleep(HAND_OVER_INTERVAL_S)


async def leave_partitions(
    me: PlainNodeId, membership: Membership, partitions: PartitionManager
) -> None:
    """End each term whose successor gossip names. Runs until cancelled.

    A replica that cannot write never reads the announcement of its successor. It would go on
    calling handlers, and take the log back.
    """
    while True:
        await membership.disks.until(lambda disks: me in disks.failing)
        partitions.yield_to(membership.leaders.value.values())
        await first_change(*revisions(membership.leaders, membership.disks))

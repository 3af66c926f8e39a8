"""What a node gives up by itself while its disk is failing. The controller moves its partitions."""

from __future__ import annotations

import asyncio
from typing import Final

from restate_node.cluster.membership import Membership
from restate_node.node.core import BaseNode
from restate_node.protocol.disk_health import can_do_without
from restate_node.roles.log_server.service import LogServer
from restate_node.roles.metadata_server.service import MetadataServer
from restate_node.roles.worker.manager import PartitionManager
from restate_node.runtime.ports import StoreError
from restate_node.runtime.watch import first_change, revisions
from restate_node.types.cluster.hosts import host_of
from restate_node.types.ids import PlainNodeId

HAND_OVER_INTERVAL_S: Final = 5.0
"""The metadata store takes no writes during an attempt."""
PEERS_POLL_S: Final = 1.0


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


async def exit_after_failed_write(
    node: BaseNode, membership: Membership, server: LogServer
) -> None:
    """Raise StoreError once the log server has failed and the cluster needs it.

    A restart is safe, although the page cache may hold rows that the disk lacks: a store that opens
    writes what it has recovered to new files, and syncs these.
    """
    error = await server.failure.until(lambda error: error is not None)
    host, cache = host_of(str(node.options.node_name)), node.cache
    while True:
        tails = (chain.tail for chain in cache.logs.value.chains.values())
        if not can_do_without(host, membership.disk_reports(), cache.nodes.value, tails):
            raise StoreError(f"the log store has failed ({error}): check the disk, and restart")
        await asyncio.sleep(PEERS_POLL_S)

"""Makes an unhealthy node give up its leaderships by itself: while its disk is failing, and while
it is demoted (`protocol.gossip.demotion`). The controller may be unable to tell it anything.
"""

from __future__ import annotations

import asyncio
from functools import partial
from math import inf
from typing import Final

from restate_node.cluster.membership import Membership
from restate_node.node.context import NodeContext
from restate_node.node.core import NodeCore
from restate_node.node.parts import NodeParts
from restate_node.protocol.disk_health import can_do_without
from restate_node.roles.log_server.service import LogServer, LogServerState
from restate_node.roles.metadata_server.service import MetadataServer
from restate_node.roles.worker.manager import PartitionManager
from restate_node.runtime.ports import StoreError
from restate_node.runtime.task_center import TaskKind
from restate_node.runtime.watch import first_change, revisions
from restate_node.types.cluster.hosts import host_of
from restate_node.types.ids import PlainNodeId

REPEAT_S: Final = 1.0
"""How often a demoted node steps down again: it may still win an election that was under way."""
HAND_OVER_INTERVAL_S: Final = 5.0
"""The pause between attempts to hand over the metadata store's leadership. The store takes no
writes during an attempt."""
PEERS_POLL_S: Final = 1.0


def watch_health(node: NodeContext, me: PlainNodeId, running: NodeParts) -> None:
    """Start the disk monitor, and the tasks of this module that the node's roles need."""
    running.disk.start(partial(_store_wait_s, running))
    if running.log_server is not None:
        server = running.log_server.server
        node.disk_watch.log_bytes = lambda: server.size_bytes
        server.reclaimer.is_urgent = lambda: node.disk_watch.is_crowded
        exiting = exit_after_failed_write(node, running.membership, server)
        node.tasks.spawn(TaskKind.LOG_SERVER, "log store monitor", exiting)
    if node.metadata_server is not None:
        leaving = leave_metadata(me, running.membership, node.metadata_server)
        node.tasks.spawn(TaskKind.MEMBERSHIP, "metadata leaves a failing disk", leaving)
    if running.worker is not None:
        leaving = leave_partitions(me, running.membership, running.worker.partitions)
        node.tasks.spawn(TaskKind.WORKER, "leaders leave a failing disk", leaving)
    node.tasks.spawn(TaskKind.WORKER, "step down", step_down(running, node.metadata_server))


def _store_wait_s(running: NodeParts) -> float:
    """How long the slowest pending operation of any store has waited.

    The disk probes are not enough, because a store may lie on another disk.
    """
    wait_s = 0.0 if running.worker is None else running.worker.partitions.blocked_s()
    if running.log_server is None:
        return wait_s
    server = running.log_server.server
    return inf if server.state is LogServerState.FAIL_SAFE else max(wait_s, server.writer.syncing_s)


async def step_down(running: NodeParts, server: MetadataServer | None) -> None:
    """Lead neither partitions nor the metadata store while demoted. Runs until cancelled.

    A partition's leader steps down at once. If it waited for its successor's announcement, it would
    take the log back from that successor.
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


async def leave_metadata(me: PlainNodeId, membership: Membership, server: MetadataServer) -> None:
    """While this node's disk is failing, hand the metadata leadership to a healthy voter.

    Runs until cancelled.
    """
    while True:
        disks = await membership.disks.until(lambda disks: me in disks.failing)
        await server.hand_over(successors=disks.sound)
        await asyncio.sleep(HAND_OVER_INTERVAL_S)


async def leave_partitions(
    me: PlainNodeId, membership: Membership, partitions: PartitionManager
) -> None:
    """Stop leading each partition for which gossip names a new leader. Runs until cancelled.

    A replica that cannot write never reads the announcement of its successor. It would go on
    calling handlers, and take the log back.
    """
    while True:
        await membership.disks.until(lambda disks: me in disks.failing)
        partitions.yield_to(membership.leaders.value.values())
        await first_change(*revisions(membership.leaders, membership.disks))


async def exit_after_failed_write(
    node: NodeCore, membership: Membership, server: LogServer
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

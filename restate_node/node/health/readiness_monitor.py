"""Follows the start of a node until it is ready, for probes and the service manager.

A node that is ready stays so: if the failure of one node made the others unready, load balancers
would have none left. The first member of a host is ready only with its further members.

Drives `protocol.readiness`.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Final

import structlog

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.node.context import NodeContext
from restate_node.protocol.readiness import StartProgress, obstacles
from restate_node.roles.admin.controller.epochs import read_epochs
from restate_node.roles.admin.controller.liveness import dead_in
from restate_node.runtime.watch import Watch
from restate_node.types.ids import PartitionId
from restate_node.types.messages.metadata import MetadataServerPhase
from restate_node.types.messages.processors import ProcessorStatus, ReplayStatus
from restate_node.types.nodes import Node, Role
from restate_node.wire.storage_codec import CodecError

logger = structlog.get_logger(__name__)

POLL_S: Final = 0.25
LOG_INTERVAL_S: Final = 30.0
"""The interval of the log lines about a node that is not ready. A usual start ends before the
first."""


class ReadinessMonitor:
    """Keeps `obstacle` set to the reason why the node is not ready, or to None once it is."""

    def __init__(self, node: NodeContext, obstacle: Watch[str | None]) -> None:
        self._obstacle = obstacle
        self._node = node

    async def run(self) -> None:
        """Return when the node is ready. Call it when the node has started."""
        clock = self._node.ports.clock
        began_s = logged_s = clock.monotonic()
        while reason := await self._check(clock.monotonic() - began_s):
            self._obstacle.set(reason)
            if clock.monotonic() - logged_s >= LOG_INTERVAL_S:
                logged_s = clock.monotonic()
                logger.info("node not ready yet", reason=reason)
            await asyncio.sleep(POLL_S)
        self._obstacle.set(None)

    async def _check(self, running_s: float) -> str | None:
        node = self._node
        if (me := node.cache.nodes.value.by_name(node.options.node_name)) is None:
            return "this node was removed from the cluster"
        progress = self._progress(me, running_s)
        of_members = None if node.members is None else node.members.why_not_ready()
        if reason := next(obstacles(progress), of_members):
            return reason
        try:
            return next(obstacles(replace(progress, behind=await self._not_started(me))), None)
        except (MetadataError, CodecError):  # Probes need no token, so they get no addresses.
            return "this node cannot read the replica sets from the metadata store"

    def _progress(self, me: Node, running_s: float) -> StartProgress:
        cache, membership = self._node.cache, self._node.parts.membership
        leaders = (one for one in membership.leaders.value.values() if not one.has_ended)
        behind = (one for one in self._replicas() if one.replay_status is not ReplayStatus.ACTIVE)
        return StartProgress(
            me,
            cache.nodes.value,
            cache.logs.value,
            cache.partition_table.value,
            running_s,
            dead=dead_in(membership.states.value),
            reached_by=membership.reached_by(),
            votes=self._votes(me),
            leaders={
                one.partition: one.node for one in leaders if one.node in membership.alive.value
            },
            behind={one.partition for one in behind},
            full=membership.full_disks(),
            awaits_repair=self._node.awaits_repair,
            improves_logs=not self._node.options.bifrost.disable_auto_improvement,
        )

    def _votes(self, me: Node) -> bool:
        if (server := self._node.metadata_server) is None:
            return False
        is_voter = server.phase is MetadataServerPhase.MEMBER and server.status().leader is not None
        return is_voter and server.stored_nodes().find(me.current_generation) is not None

    def _replicas(self) -> list[ProcessorStatus]:
        return [] if self._node.partitions is None else self._node.partitions.statuses()

    async def _not_started(self, me: Node) -> set[PartitionId]:
        """The partitions that are placed on this node, but that it has not been told to start.

        This costs one metadata read for each partition, so it is the last readiness check. Raises
        MetadataError, CodecError.
        """
        if not me.has_role(Role.WORKER):
            return set()
        running = {one.partition for one in self._replicas()}
        others = self._node.cache.partition_table.value.partitions.keys() - running
        epochs = await read_epochs(self._node.client, sorted(others))
        return {partition for partition, epoch in epochs.items() if me.id in epoch.replicas}

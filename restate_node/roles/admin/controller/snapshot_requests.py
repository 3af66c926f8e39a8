"""Sends an operator's request for a snapshot to the leader of the partition.

    restatectl ─▶ ClusterCtrl ─▶ the effective leader, as the collector saw it ─▶ SnapshotCreated

Only the leader takes snapshots on request, because its state is the newest. If it was deposed in
the meantime, it refuses the request, and the operator repeats it.

Statuses: after most errors, `restatectl` asks the next admin node. If only a change of
configuration can help, all nodes would fail alike: the status is FAILED_PRECONDITION, at which
`restatectl` stops.
"""

from __future__ import annotations

from typing import Final

from restate_node.fabric.fabric import Fabric
from restate_node.roles.admin.controller.cluster_state import ClusterState, ClusterStateCollector
from restate_node.types.ids import GenerationalNodeId, PartitionId
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.grpc_status import GrpcError, StatusCode
from restate_node.types.messages.processors import CreateSnapshot, RunMode, SnapshotCreated

SNAPSHOT_TIMEOUT_S: Final = 3600.0
"""The timeout for a snapshot's wait for its turn, export and upload. The operator's timeout may end
the request earlier."""


class SnapshotRequests:
    """Forwards operators' requests for snapshots to the leaders. Each admin node has one."""

    def __init__(self, collector: ClusterStateCollector, fabric: Fabric) -> None:
        self._collector = collector
        self._fabric = fabric

    async def create(self, partition: PartitionId, at_least: Lsn | None) -> SnapshotCreated:
        """Take a snapshot, or return a stored snapshot that is new enough.

        Raises GrpcError. If the call is cancelled, the leader continues.
        """
        leader = leader_of(await self._collector.settled(), partition)
        if leader is None:
            text = f"Can not find a suitable node to take snapshot of partition {partition}"
            raise GrpcError(StatusCode.INTERNAL, text)
        request = CreateSnapshot(partition, at_least)
        try:
            return await self._fabric.call(
                leader, request, SnapshotCreated, timeout_s=SNAPSHOT_TIMEOUT_S
            )
        except RpcFailure as failure:
            status = StatusCode.INTERNAL
            if failure.code is RpcCode.FORBIDDEN:
                status = StatusCode.FAILED_PRECONDITION
            text = f"Failed to create snapshot: {failure.message}"
            raise GrpcError(status, text) from None


def leader_of(state: ClusterState, partition: PartitionId) -> GenerationalNodeId | None:
    """The leader. If two nodes report that they lead, it is the one with the higher epoch."""
    leaders = [
        (status.observed_epoch or 0, alive.node)
        for alive in state.alive()
        if (status := alive.processors.get(partition)) is not None
        and status.effective_mode is RunMode.LEADER
    ]
    return max(leaders, default=(0, None), key=lambda leader: leader[0])[1]

"""Sends an operator's request for a snapshot to the leader of the partition.

    restatectl ─▶ ClusterCtrl ─▶ the effective leader, as the collector saw it ─▶ SnapshotCreated

Only the leader takes snapshots on request, because its state is the newest. If the request fails
and the leader has moved in the meantime, the next leader gets the request.

Statuses: after most errors, `restatectl` asks the next admin node. If only a change of
configuration can help, all nodes would fail alike: the status is FAILED_PRECONDITION, at which
`restatectl` stops.
"""

from __future__ import annotations

from typing import Final

from restate_node.fabric.fabric import Fabric
from restate_node.roles.admin.controller.cluster_state import ClusterState, ClusterStateCollector
from restate_node.runtime.waiters import wait_at_most
from restate_node.types.ids import GenerationalNodeId, PartitionId
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.grpc_status import GrpcError, StatusCode
from restate_node.types.messages.processors import CreateSnapshot, RunMode, SnapshotCreated

SNAPSHOT_TIMEOUT_S: Final = 3600.0
"""The timeout for a snapshot's wait for its turn, export and upload. The operator's timeout may end
the request earlier."""
LEADER_WAIT_S_MAX: Final = 5.0
"""How long a request waits while the partition has no leader, as during a move."""
LEADERS_ASKED_MAX: Final = 3


class SnapshotRequests:
    """Forwards operators' requests for snapshots to the leaders. Each admin node has one."""

    def __init__(self, collector: ClusterStateCollector, fabric: Fabric) -> None:
        self._collector = collector
        self._fabric = fabric

    async def create(self, partition: PartitionId, at_least: Lsn | None) -> SnapshotCreated:
        """Take a snapshot, or return a stored snapshot that is new enough.

        Raises GrpcError. If the call is cancelled, the leader continues.
        """
        request, failed = CreateSnapshot(partition, at_least), None
        text = f"Can not find a suitable node to take snapshot of partition {partition}"
        for _ in range(LEADERS_ASKED_MAX):
            leader = await self._leader(partition)
            if leader is None or leader == failed:
                break
            try:
                return await self._fabric.call(
                    leader, request, SnapshotCreated, timeout_s=SNAPSHOT_TIMEOUT_S
                )
            except RpcFailure as failure:
                failed, text = leader, f"Failed to create snapshot: {failure.message}"
                if failure.code is RpcCode.FORBIDDEN:
                    raise GrpcError(StatusCode.FAILED_PRECONDITION, text) from None
            await self._collector.refresh()
        raise GrpcError(StatusCode.INTERNAL, text)

    async def _leader(self, partition: PartitionId) -> GenerationalNodeId | None:
        """The leader, or None if the partition gets none within `LEADER_WAIT_S_MAX`."""
        collector = self._collector
        if (leader := leader_of(await collector.settled(), partition)) is not None:
            return leader
        is_led = collector.state.until(lambda state: leader_of(state, partition) is not None)
        await wait_at_most(LEADER_WAIT_S_MAX, is_led)
        return leader_of(await collector.settled(), partition)


def leader_of(state: ClusterState, partition: PartitionId) -> GenerationalNodeId | None:
    """The leader. If two nodes report that they lead, it is the one with the higher epoch."""
    leaders = [
        (status.observed_epoch or 0, alive.node)
        for alive in state.alive()
        if (status := alive.processors.get(partition)) is not None
        and status.effective_mode is RunMode.LEADER
    ]
    return max(leaders, default=(0, None), key=lambda leader: leader[0])[1]

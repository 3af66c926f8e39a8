"""Plans where each log and partition would move after a change of configuration or nodes.

    configuration, nodes ─▶ log_placement.judge_log        for each log, as its own writer would
    table, nodes, epochs ─▶ replica_sets, as the controller would

The plans use the same rules as the later change, so they come true unless something else changes in
between. A plan changes nothing.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec

from restate_node.protocol.controller.cluster_view import ClusterView
from restate_node.protocol.controller.replica_sets import DesiredReplicas, wanted_replica_sets
from restate_node.protocol.log.placement import KeepSegment, judge_log
from restate_node.types.ids import GenerationalNodeId, LogId, PartitionId, PlainNodeId, nodes_text
from restate_node.types.log.chains import Chain, Logs, ReplicatedSegment, SealMarker
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import NodesConfiguration
from restate_node.types.partitions import EpochMetadata, PartitionTable, ReplicaSetConfiguration

_NO_NODE = GenerationalNodeId(PlainNodeId(0), 0)
"""The writer of a log that has none yet."""


class PlannedPlacement(msgspec.Struct, frozen=True):
    """Where a log or partition is, where it would go (None: it stays), and why."""

    present: str
    next: str | None
    reason: str


def plan_logs(logs: Logs, nodes: NodesConfiguration) -> dict[LogId, PlannedPlacement]:
    """The plan for every log, under the configuration in `logs`."""
    return {log: _plan_log(log, logs, chain, nodes) for log, chain in sorted(logs.chains.items())}


def plan_partitions(
    table: PartitionTable,
    nodes: NodesConfiguration,
    epochs: Mapping[PartitionId, EpochMetadata],
    alive: Collection[GenerationalNodeId],
    expected_back: Collection[PlainNodeId] = (),
) -> dict[PartitionId, PlannedPlacement]:
    """The plan for every partition, under the replication in `table`."""
    view = ClusterView(
        nodes, table, epochs, frozenset(alive), expected_back=frozenset(expected_back)
    )
    wanted = wanted_replica_sets(view)
    return {p: _plan_partition(view, p, wanted.get(p)) for p in view.partitions()}


def copies_text(replication: ReplicationProperty, nodes: Collection[PlainNodeId]) -> str:
    """Describe a placement, as in `{node: 2} on [N1, N2]`."""
    return f"{replication} on {nodes_text(nodes)}"


def _plan_log(log: LogId, logs: Logs, chain: Chain, nodes: NodesConfiguration) -> PlannedPlacement:
    writer = chain.replicated[-1].params.sequencer if chain.replicated else _NO_NODE
    decision = judge_log(log, chain, logs.configuration, nodes, writer)
    if isinstance(decision, KeepSegment):
        return PlannedPlacement(_segment_text(chain), None, decision.reason)
    following = copies_text(decision.replication, decision.nodeset)
    return PlannedPlacement(_segment_text(chain), following, decision.reason)


def _segment_text(chain: Chain) -> str:
    match chain.tail:
        case ReplicatedSegment(params=params):
            return copies_text(params.replication, params.nodeset)
        case SealMarker():
            return "sealed"
        case tail:
            return tail.kind.value


def _plan_partition(
    view: ClusterView, partition: PartitionId, wanted: DesiredReplicas | None
) -> PlannedPlacement:
    epoch = view.epochs.get(partition)
    latest = None if epoch is None else epoch.next or epoch.placed
    present = "nowhere" if latest is None else copies_text(latest.replication, latest.replica_set)
    if epoch is not None and epoch.placement_policy.is_frozen:
        return PlannedPlacement(present, None, f"frozen: {epoch.placement_policy.freeze_reason}")
    if wanted is None:
        return PlannedPlacement(
            present, None, "there are not enough living, active nodes with the worker role"
        )
    following = copies_text(wanted.replication, wanted.replica_set)
    if present == following:
        return PlannedPlacement(present, None, "no better placement exists")
    return PlannedPlacement(present, following, _why_moved(latest, wanted))


def _why_moved(latest: ReplicaSetConfiguration | None, wanted: DesiredReplicas) -> str:
    if latest is None:
        return "the partition has no replicas yet"
    if latest.replication != wanted.replication:
        return f"replication changes from {latest.replication} to {wanted.replication}"
    return (
        f"replicas move from {nodes_text(latest.replica_set)} to {nodes_text(wanted.replica_set)}"
    )

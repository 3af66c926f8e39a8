"""Checks whether worker nodes can safely get another state, and plans the partitions' moves.

If a worker node drains or is disabled, its partitions move to other worker nodes. So enough active
worker nodes must remain to satisfy the replication. Dead worker nodes count, too, because they
usually come back. A change is refused only if it causes the problem.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace

import msgspec

from restate_node.roles.admin.controller.plans import PlannedPlacement, plan_partitions
from restate_node.types.ids import GenerationalNodeId, PartitionId, PlainNodeId
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.log.storage_rules import new_replica_candidates, shortage
from restate_node.types.nodes import NodesConfiguration, WorkerState
from restate_node.types.partitions import EpochMetadata, PartitionTable

REFUSED = "Safety-check failed: lost the ability to place partitions: "


class WorkerPlan(msgspec.Struct, frozen=True):
    """The effects of a change of worker states, and the reason to refuse it, if any."""

    refusal: str | None
    partitions: dict[PartitionId, PlannedPlacement]


def plan_worker_states(
    nodes: NodesConfiguration,
    table: PartitionTable,
    epochs: Mapping[PartitionId, EpochMetadata],
    alive: Collection[GenerationalNodeId],
    changed: Collection[PlainNodeId],
    state: WorkerState,
    expected_back: Collection[PlainNodeId] = (),
) -> WorkerPlan:
    """Check whether the `changed` worker nodes can be set to `state`, and plan the effects."""
    after = nodes.edited(changed, lambda node: replace(node, worker_state=state))
    partitions = plan_partitions(table, after, epochs, alive, expected_back)
    return WorkerPlan(_refusal(nodes, after, table), partitions)


def _refusal(
    before: NodesConfiguration, after: NodesConfiguration, table: PartitionTable
) -> str | None:
    needed = table.replication or ReplicationProperty.of_nodes(1)
    lacking = shortage(needed, new_replica_candidates(after.all_nodes()))
    if lacking is None or shortage(needed, new_replica_candidates(before.all_nodes())) is not None:
        return None
    return f"{REFUSED}{lacking}"

"""Decides which nodes run a partition and which of them leads it. These are the controller's
decisions.

    ClusterView --plan--> SetInitialReplicas | Reconfigure | CompleteReconfiguration |
                          AppointLeader, …

The view contains everything that the controller knows, and the plan depends only on the view. Once
a plan is carried out, the new view must give an empty plan: every move interrupts the users of a
partition for a moment.

`replica_sets` decides which nodes should have a partition, and `leaders` which node leads it. This
module decides the order in which a partition moves:

    nothing placed    -> SetInitialReplicas
    next is ready     -> CompleteReconfiguration   all nodes of next have caught up, or next is
                                                   empty, or every current node is disabled
    other set wanted  -> Reconfigure               unless an operator froze the placement

A move that has started is completed even if the placement is frozen. So an operator can set a
replica set and pin it. Every decision has a reason for operators.

Driven by the controller of the admin role. It writes the epoch metadata by compare-and-swap and
tells worker nodes to lead.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TypeAlias

import msgspec

from restate_node.protocol.controller.cluster_view import ClusterView
from restate_node.protocol.controller.leaders import AppointLeader, appointments
from restate_node.protocol.controller.replica_sets import (
    DesiredReplicas,
    latest_set,
    wanted_replica_sets,
)
from restate_node.types.ids import PartitionId, PlainNodeId, nodes_text
from restate_node.types.nodes import WorkerState
from restate_node.types.partitions import EpochMetadata


class SetInitialReplicas(msgspec.Struct, frozen=True):
    """Write the first current replica set (`EpochMetadata.set_initial_current`)."""

    partition: PartitionId
    wanted: DesiredReplicas
    reason: str


class ReconfigurePartition(msgspec.Struct, frozen=True):
    """Write the next replica set (`EpochMetadata.reconfigure`)."""

    partition: PartitionId
    wanted: DesiredReplicas
    reason: str


class CompleteReconfiguration(msgspec.Struct, frozen=True):
    """Make the next replica set the current one (`EpochMetadata.complete`)."""

    partition: PartitionId
    reason: str


Decision: TypeAlias = (
    SetInitialReplicas | ReconfigurePartition | CompleteReconfiguration | AppointLeader
)


def plan(view: ClusterView) -> list[Decision]:
    """Decide what to do now. Replica sets come first, then leaders, each in order of partitions."""
    wanted = wanted_replica_sets(view)
    placements = [_place(view, partition, wanted.get(partition)) for partition in view.partitions()]
    decided: list[Decision] = [decision for decision in placements if decision is not None]
    return [*decided, *appointments(view)]


def unplaceable(view: ClusterView) -> list[PartitionId]:
    """Partitions without a replica set for which there are not enough worker nodes now."""
    unplaced = [one for one in view.partitions() if not latest_set(view.epochs.get(one))]
    wanted = wanted_replica_sets(view) if unplaced else {}
    return [partition for partition in unplaced if partition not in wanted]


def _place(
    view: ClusterView, partition: PartitionId, wanted: DesiredReplicas | None
) -> Decision | None:
    epoch = view.epochs.get(partition)
    if epoch is not None and (ready := _why_complete(view, partition, epoch)) is not None:
        return CompleteReconfiguration(partition, ready)
    if wanted is None:
        return None
    if epoch is None or (epoch.placed is None and epoch.next is None):
        return SetInitialReplicas(partition, wanted, "the partition has no replicas yet")
    reason = _why_reconfigure(epoch, wanted)
    return None if reason is None else ReconfigurePartition(partition, wanted, reason)


def _why_complete(view: ClusterView, partition: PartitionId, epoch: EpochMetadata) -> str | None:
    if epoch.next is None:
        return None
    if not epoch.next.replica_set:
        return "the next replica set is empty"
    living = view.living()
    wanted = epoch.next.replica_set
    if all(node in living and view.has_caught_up(node, partition) for node in wanted):
        if _would_repeat_steps(view, partition, wanted):
            return None
        return f"all of {nodes_text(wanted)} have caught up"
    present = () if epoch.current is None else epoch.current.replica_set
    if all(_is_disabled(view, node) for node in present):
        return "every current replica is disabled"
    return None


def _would_repeat_steps(
    view: ClusterView, partition: PartitionId, wanted: Collection[PlainNodeId]
) -> bool:
    """Whether these replicas would replace a leader that could stay until its handover ends."""
    if not view.is_handing_over(partition):
        return False
    replaced = view.leaders_of(partition).difference(wanted)
    return any(node.id in replaced for node in view.eligible())


def _is_disabled(view: ClusterView, node: PlainNodeId) -> bool:
    entry = view.nodes.node(node)
    return entry is None or entry.worker_state is WorkerState.DISABLED


def _why_reconfigure(epoch: EpochMetadata, wanted: DesiredReplicas) -> str | None:
    latest = epoch.next or epoch.current
    assert latest is not None, "a placed partition has a replica set"
    if latest.replication != wanted.replication:
        return f"replication changes from {latest.replication} to {wanted.replication}"
    if set(latest.replica_set) == set(wanted.replica_set):
        return None
    return (
        f"replicas move from {nodes_text(latest.replica_set)} to {nodes_text(wanted.replica_set)}"
    )

"""The reasons of the control plane's decisions, as kept for operators.

    controller (this node's turn) ──▶ events of partitions ──┐
    log improvement (leaders here) ─▶ events of logs ────────┴─▶ OperatorSvc.GetEvents

Every node keeps its own decisions only; `restatectl` asks all nodes and merges the answers. Each
event also lists the alternatives, and why they were not chosen.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import assert_never

from restate_node.protocol.controller.cluster_view import ClusterView
from restate_node.protocol.controller.leaders import AppointLeader
from restate_node.protocol.controller.placement import (
    CompleteReconfiguration,
    Decision,
    ReconfigurePartition,
    SetInitialReplicas,
)
from restate_node.types.cluster.decision_events import DecisionEvent
from restate_node.types.ids import PartitionId, PlainNodeId, nodes_text, plain_text
from restate_node.types.nodes import Node, Role, WorkerState
from restate_node.types.partitions import EpochMetadata
from restate_node.wire.pb import operator_pb2 as messages

REPLICATION_EVERYWHERE = "every node with the worker role"


def partition_inputs(view: ClusterView, partition: PartitionId) -> dict[str, str]:
    """Describe the partition and the worker nodes as they were when a decision was taken."""
    epoch = view.epochs.get(partition)
    replication = view.table.replication
    inputs = {
        "replication": REPLICATION_EVERYWHERE if replication is None else str(replication),
        "active nodes with the worker role alive": nodes_text(node.id for node in view.eligible()),
    }
    if epoch is not None:
        inputs |= _epoch_inputs(epoch)
        inputs["caught up"] = nodes_text(
            n for n in epoch.replicas if view.has_caught_up(n, partition)
        )
    if (target := view.targets.get(partition)) is not None:
        inputs["appointed leader"] = plain_text(target)
    return inputs


def partition_alternatives(
    view: ClusterView, partition: PartitionId, chosen: Iterable[PlainNodeId]
) -> tuple[str, ...]:
    """Each worker node that was not chosen, with its state."""
    taken = frozenset(chosen)
    others = [node for node in view.nodes.with_role(Role.WORKER) if node.id not in taken]
    return tuple(f"{plain_text(node.id)}: {_state(view, partition, node)}" for node in others)


def event_message(event: DecisionEvent, node: str) -> messages.Event:
    """The protobuf message for a decision of `node`."""
    return messages.Event(
        at_ms=event.at_ms,
        node=node,
        decision=event.decision,
        reason=event.reason,
        inputs=dict(event.inputs),
        alternatives=event.alternatives,
    )


def _epoch_inputs(epoch: EpochMetadata) -> dict[str, str]:
    inputs: dict[str, str] = {}
    if epoch.placed is not None:
        inputs["current replicas"] = nodes_text(epoch.placed.replica_set)
    if epoch.next is not None:
        inputs["next replicas"] = nodes_text(epoch.next.replica_set)
    if epoch.placement_policy.is_frozen:
        inputs["placement frozen"] = epoch.placement_policy.freeze_reason or ""
    if epoch.leadership_policy.is_frozen:
        inputs["leadership frozen"] = epoch.leadership_policy.freeze_reason or ""
    if epoch.leadership_policy.affinity is not None:
        inputs["leadership pinned"] = str(epoch.leadership_policy.affinity)
    return inputs


def _state(view: ClusterView, partition: PartitionId, node: Node) -> str:
    if node.worker_state is not WorkerState.ACTIVE:
        return f"{node.worker_state.value}, takes no partitions"
    if node.current_generation not in view.alive:
        return "expected back" if node.id in view.expected_back else "not alive"
    if node.id in view.full:
        return "alive, its disk is full"
    if node.id in view.failing:
        return "alive, its disk hangs or is slow"
    if view.status(node.id, partition) is None:
        return "alive, does not run it"
    return "alive, caught up" if view.has_caught_up(node.id, partition) else "alive, behind"


def describe(decision: Decision) -> str:
    """Describe a placement decision in a short phrase, such as `N2 should lead`."""
    match decision:
        case SetInitialReplicas(wanted=wanted):
            return f"place on {nodes_text(wanted.replica_set)}"
        case ReconfigurePartition(wanted=wanted):
            return f"move to {nodes_text(wanted.replica_set)}"
        case CompleteReconfiguration():
            return "the next replica set becomes the current one"
        case AppointLeader(node=node):
            return f"{plain_text(node)} should lead"
        case _:
            assert_never(decision)


def chosen_nodes(decision: Decision, view: ClusterView) -> Collection[PlainNodeId]:
    """The nodes that a decision has chosen."""
    match decision:
        case SetInitialReplicas(wanted=wanted) | ReconfigurePartition(wanted=wanted):
            return wanted.replica_set
        case CompleteReconfiguration(partition=partition):
            epoch = view.epochs.get(partition)
            return () if epoch is None else epoch.replicas
        case AppointLeader(node=node):
            return (node,)
        case _:
            assert_never(decision)

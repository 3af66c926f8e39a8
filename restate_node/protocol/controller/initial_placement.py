"""Decides whether a new cluster is complete enough to place its partitions.

The nodes of a new cluster start together and join one after the other. If the controller placed
partitions on the first node, it would have to move them when the others join: replicas, leaders,
and every log, whose new segment would be sealed at once for a larger nodeset. So the first
placement waits, for a limited time, while nodes are known to be missing:

    fewer nodes alive than there are addresses of metadata servers      the others will still join
    a living log server that is still provisioning                      no nodeset may have it yet
    a living worker node that is still provisioning                     it may have no replica yet

Only the first placement waits. A cluster that has ever placed a partition is not new.

Driven by the controller of the admin role, which also ends the waiting.
"""

from __future__ import annotations

from restate_node.protocol.controller.cluster_view import ClusterView
from restate_node.types.ids import plain_text
from restate_node.types.nodes import Node, Role, StorageState, WorkerState


def why_wait(view: ClusterView, nodes_expected: int) -> str | None:
    """Why the controller should not place partitions yet. None if it should."""
    if any(epoch.placed or epoch.next for epoch in view.epochs.values()):
        return None
    if len(view.alive) < nodes_expected:
        return f"{len(view.alive)} of {nodes_expected} nodes are alive"
    for node in view.nodes.all_nodes():
        if node.current_generation in view.alive and (role := _provisioning(node)) is not None:
            return f"the {role.value} of {plain_text(node.id)} is still provisioning"
    return None


def _provisioning(node: Node) -> Role | None:
    if node.has_role(Role.LOG_SERVER) and node.storage_state is StorageState.PROVISIONING:
        return Role.LOG_SERVER
    if node.has_role(Role.WORKER) and node.worker_state is WorkerState.PROVISIONING:
        return Role.WORKER
    return None

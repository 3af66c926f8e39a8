"""Checks whether a new cluster survives the loss of any node.

A cluster accepts requests before it is complete. Its metadata servers join one after the other.
While there are two of them, the loss of one removes the majority. So a test gets its cluster when
these conditions hold:

    metadata     every node is a voter, and every node knows that
    logs         every log server accepts records, so that a new loglet finds enough of them
    partitions   every partition has a second replica that is up to date

A single node has no such conditions.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from restate_node.node.node import Node
from restate_node.types.messages.metadata import MetadataServerPhase
from restate_node.types.messages.processors import ReplayStatus
from restate_node.types.nodes import MetadataServerState, StorageState, WorkerState

REPLICAS_MIN = 2


def survives_any_kill(nodes: Sequence[Node], partitions: int) -> bool:
    """Whether the cluster survives the loss of any node.

    `nodes` must be all of them, with all roles.
    """
    if len(nodes) == 1:
        return True
    return (
        all(map(_is_voter, nodes))
        and all(_knows_complete(node, len(nodes)) for node in nodes)
        and _has_replicas(nodes, partitions)
    )


def _is_voter(node: Node) -> bool:
    server = node.metadata_server
    return server is not None and server.phase is MetadataServerPhase.MEMBER


def _knows_complete(node: Node, count: int) -> bool:
    nodes = node.cache.nodes.value.all_nodes()
    return len(nodes) == count and all(
        entry.metadata_server_state is MetadataServerState.MEMBER
        and entry.storage_state is StorageState.READ_WRITE
        and entry.worker_state is WorkerState.ACTIVE
        for entry in nodes
    )


def _has_replicas(nodes: Sequence[Node], partitions: int) -> bool:
    replicas = Counter(
        status.partition
        for node in nodes
        for status in (node.partitions.statuses() if node.partitions is not None else ())
        if status.replay_status is ReplayStatus.ACTIVE
    )
    return len(replicas) == partitions and min(replicas.values()) >= REPLICAS_MIN

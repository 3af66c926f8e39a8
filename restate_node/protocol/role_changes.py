"""Decides whether a node may start without a role that it had.

The cluster would go on counting on its vote or its copies, and so not survive the next failure.
Replicas are different: the controller replaces them, if another worker node has the partition.

Driven by `node.start.join`, before the node joins.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set

from restate_node.types.ids import plain_text
from restate_node.types.log.chains import Logs
from restate_node.types.nodes import MetadataServerState, Node, NodesConfiguration, Role
from restate_node.types.partitions import EpochMetadata


def refusal(
    node: Node,
    dropped: Set[Role],
    nodes: NodesConfiguration,
    logs: Logs,
    epochs: Iterable[EpochMetadata],
) -> str | None:
    """Why the node may not drop these roles yet, and how to free it. None if it may."""
    needed = [text for role, text in _obligations(node, nodes, logs, epochs) if role in dropped]
    if not needed:
        return None
    return (
        f"{plain_text(node.id)} cannot drop a role that the cluster still relies on: start it with "
        f"its former roles, and drain it. {'. '.join(needed)}. See `restatectl docs node-roles`"
    )


def _obligations(
    node: Node, nodes: NodesConfiguration, logs: Logs, epochs: Iterable[EpochMetadata]
) -> Iterator[tuple[Role, str]]:
    host = (node, *nodes.further_members(node))  # They have the roles of their first member.
    named = ",".join(plain_text(one.id) for one in host)
    if node.metadata_server_state is MetadataServerState.MEMBER:
        command = f"restatectl metadata-server remove-node {plain_text(node.id)}"
        yield Role.METADATA_SERVER, f"As metadata-server it votes: run `{command}`"

    segments = (segment for chain in logs.chains.values() for segment in chain.replicated)
    storing = {server for segment in segments for server in segment.params.nodeset}
    if any(one.id in storing and not one.storage_state.empty for one in host):
        command = f"restatectl nodes set-storage-state --node {named} --storage-state"
        commands = f"`{command} read-only`, and then `{command} gone --force`"
        yield Role.LOG_SERVER, f"As log-server it has records: run {commands}"

    own, workers = {one.id for one in host}, {one.id for one in nodes.with_role(Role.WORKER)}
    replicas = (workers.intersection(one.placed.replica_set) for one in epochs if one.placed)
    if any(holders and holders <= own for holders in replicas):
        command = f"restatectl nodes set-worker-state --node {named} --worker-state draining"
        yield (
            Role.WORKER,
            f"In the worker role it has the only replica of a partition: run `{command}`",
        )

"""Which changes of a node's state an operator may make without `--force`.

    storage   provisioning ─▶ disabled        read-only ◀─▶ read-write
    worker    provisioning ─▶ any             active ◀─▶ draining          disabled ─▶ active
    removal   a node without data: no log server in use, not a voter of the metadata cluster

Setting the current state again is always allowed. Every other change can make records unreadable,
or make a node write again what it has forgotten. It needs `--force`.

Whether enough nodes remain is a separate question: `shortage` counts the failure domains that a
replication property needs, and returns the scope that lacks some.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from restate_node.types.log.chains import InMemorySegment, Logs, ProviderKind, SealMarker
from restate_node.types.log.replication import LocationScope, ReplicationProperty
from restate_node.types.nodes import (
    MetadataServerState,
    Node,
    Role,
    StorageState,
    WorkerState,
)

SAFE_STORAGE_CHANGES = frozenset(
    {
        (StorageState.PROVISIONING, StorageState.DISABLED),
        (StorageState.READ_ONLY, StorageState.READ_WRITE),
        (StorageState.READ_WRITE, StorageState.READ_ONLY),
    }
)
SAFE_WORKER_CHANGES = frozenset(
    {
        (WorkerState.ACTIVE, WorkerState.DRAINING),
        (WorkerState.DRAINING, WorkerState.ACTIVE),
        (WorkerState.DISABLED, WorkerState.ACTIVE),
    }
)


def unsafe_storage_change(node: Node, wanted: StorageState) -> str | None:
    """Why this change of a node's storage state needs `--force`. None if it does not."""
    present = node.storage_state
    if not node.has_role(Role.LOG_SERVER):
        return f"{_name(node)} does not have the role log-server: choose a node with this role"
    if present is wanted or (present, wanted) in SAFE_STORAGE_CHANGES:
        return None
    return (
        f"{_name(node)} is currently in `{present.value}` storage-state. Transitioning into "
        f"`{wanted.value}` is unsafe; --force does it all the same"
    )


def unsafe_worker_change(node: Node, wanted: WorkerState) -> str | None:
    """Why this change of a node's worker state needs `--force`. None if it does not."""
    present = node.worker_state
    if not node.has_role(Role.WORKER):
        return f"{_name(node)} does not have the role worker: choose a node with this role"
    allowed = present in (wanted, WorkerState.PROVISIONING)
    if allowed or (present, wanted) in SAFE_WORKER_CHANGES:
        return None
    return (
        f"{_name(node)} is currently in `{present.value}` worker-state. Transitioning into "
        f"`{wanted.value}` is unsafe; --force does it all the same"
    )


def unsafe_removal(node: Node, logs: Logs) -> str | None:
    """Why the node is still needed, and what to do about it. None if it can be removed.

    Partitions are not checked here: see their epoch metadata.
    """
    voter = node.metadata_server_state is MetadataServerState.MEMBER
    if voter and node.has_role(Role.METADATA_SERVER):
        return (
            f"{_name(node)} is a member of the metadata cluster: use `restatectl "
            f"metadata-server remove-node {node.id}` first"
        )
    if not node.has_role(Role.LOG_SERVER) or node.storage_state is StorageState.DISABLED:
        return None
    if node.storage_state is StorageState.READ_WRITE:
        return (
            f"the log server of {_name(node)} is in read-write: use `restatectl nodes "
            f"set-storage-state --node {node.id} --storage-state read-only` first"
        )
    return _needed_segment(node, logs)


def shortage(replication: ReplicationProperty, nodes: Iterable[Node]) -> str | None:
    """Describe why these nodes are too few for the replication, or None if they suffice.

    An example is `available=1 nodes but replication=2`.
    """
    known = list(nodes)
    for scope, needed in replication.factors:
        available = len(domains(scope, known))
        if available < needed:
            is_shared = scope is LocationScope.NODE and available < len(known)
            unit = "host" if is_shared else scope.value
            return f"available={available} {unit}s but replication={needed}"
    return None


def shared_hosts_text(nodes: Collection[Node]) -> str:
    """The note about shared hosts that follows a number of nodes in an error.

    Empty if each has a host of its own.
    """
    hosts = len({node.host for node in nodes})
    if hosts == len(nodes):
        return ""
    return f" on {hosts} host{'s' * (hosts > 1)}, because a host counts as one copy"


def new_nodeset_candidates(nodes: Iterable[Node]) -> list[Node]:
    """The log servers that new segments may use."""
    return [n for n in nodes if n.has_role(Role.LOG_SERVER) and n.storage_state.in_new_nodesets]


def new_replica_candidates(nodes: Iterable[Node]) -> list[Node]:
    """The workers that may run new replicas."""
    return [n for n in nodes if n.has_role(Role.WORKER) and n.worker_state is WorkerState.ACTIVE]


def _needed_segment(node: Node, logs: Logs) -> str | None:
    if logs.configuration.kind is not ProviderKind.REPLICATED:
        kind = logs.configuration.kind.value
        return f"new logs are {kind}: set the log provider to replicated before removing nodes"
    for log, chain in sorted(logs.chains.items()):
        for segment in chain.segments:
            match segment:
                case SealMarker():
                    continue
                case InMemorySegment():
                    return f"segment {segment.index} of log {log} is {segment.kind.value}: trim it"
                case _ if node.id in segment.params.nodeset:
                    return (
                        f"{_name(node)} is in the nodeset of segment {segment.index} of log {log}: "
                        f"use `restatectl nodes retire {node.id}`, which copies its records to "
                        "other log servers, or trim the log beyond it, for example with "
                        "`restatectl snapshots create-snapshot --trim-log`"
                    )
                case _:
                    continue
    return None


def domains(scope: LocationScope, nodes: list[Node]) -> set[str]:
    if scope is LocationScope.NODE:
        return {node.host for node in nodes}
    return {node.location.domain(scope) for node in nodes}


def _name(node: Node) -> str:
    return f"N{node.id}"

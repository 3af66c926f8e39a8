"""Removes nodes from the nodes configuration, if nothing needs them any more.

    check ─▶ question ─▶ check the stored objects ─▶ write ─▶ check replicas and voters again

Replica sets and voters are stored apart from the nodes configuration. So the commands that add a
node to them check after their write, too (`replication_check` explains why that is enough). A
removal has no undo, so these commands also make a removal that is under way check again.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

from google.protobuf.empty_pb2 import Empty

from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.command import Session
from restate_node.tools.ctl.edits.compare_and_swap import (
    LOGS,
    NODES,
    edit,
    edit_async,
    provisioned,
    read,
)
from restate_node.tools.ctl.edits.epochs import read_epochs
from restate_node.tools.ctl.edits.replication_check import (
    LIVENESS_TIMEOUT_MS,
    commands_text,
    unless_unreadable,
)
from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ctl.node_lists import known_nodes
from restate_node.types.ids import PartitionId, PlainNodeId, Version, nodes_text, plain_text
from restate_node.types.log.chains import Logs
from restate_node.types.log.storage_rules import unsafe_removal
from restate_node.types.nodes import (
    MetadataServerState,
    Node,
    NodesConfiguration,
    Role,
    StorageState,
    WorkerState,
)
from restate_node.types.partitions import EpochMetadata
from restate_node.wire.pb.methods import MetadataServerSvc


async def remove_nodes(session: Session, wanted: Sequence[PlainNodeId]) -> tuple[PlainNodeId, ...]:
    """Ask for confirmation, and replace the nodes by tombstones.

    Raises CtlError if a node is still needed.
    """
    cluster = session.cluster
    seen = await cluster.nodes_configuration()
    shown = known_nodes([node for node in wanted if not seen.is_tombstone(node)], seen)
    await _check(session, seen, await cluster.logs(), shown)
    if not shown:
        return ()
    names = ", ".join(plain_text(node.id) for node in shown)
    session.require(f"Remove {names} from the cluster permanently?")

    async def change(present: NodesConfiguration | None) -> NodesConfiguration | None:
        result = stored = provisioned(present)
        if not (nodes := _still_unused(shown, stored)):
            return None
        await _check(session, stored, await read(cluster, LOGS) or await cluster.logs(), nodes)
        for node in nodes:
            result = result.removed(node.id, result.modified_at)
        return replace(result, version=Version(stored.version + 1))

    await edit_async(cluster, NODES, change)
    await check_unused(session, shown)
    return tuple(node.id for node in shown)


async def check_unused(session: Session, removed: Sequence[Node]) -> None:
    """After a removal: raise CtlError if another command has just made one of these nodes a replica
    or a voter. A removal is permanent, so the error names the commands that undo that other change.
    """
    gone, repairs = {node.id for node in removed}, list[str]()
    with unless_unreadable():
        for partition, epoch in (await _partitions_on(session, removed)).items():
            repairs.append(placement_command(partition, epoch, without=gone))
        if any(node.has_role(Role.METADATA_SERVER) for node in removed):
            repairs += await commands_to_remove_votes(session.cluster, gone)
    if repairs:
        raise CtlError(
            f"the removal of {nodes_text(gone)} is written and permanent, but the cluster took a "
            f"removed node into use at the same time. To undo that, run {commands_text(repairs)}"
        )


async def removed_among(cluster: ClusterClient, nodes: Sequence[PlainNodeId]) -> list[PlainNodeId]:
    """Find which of these nodes have been removed. Call it after a write that starts to use them.

    A concurrent removal may have passed its safety check already. So this function increases the
    version of the nodes configuration. The removal's compare-and-swap then fails, and its next
    check sees the write.
    """
    removed: list[PlainNodeId] = []

    def next_version(stored: NodesConfiguration | None) -> NodesConfiguration | None:
        if stored is None:
            return None
        removed[:] = (node for node in nodes if stored.is_tombstone(node))
        if not any(_is_idle(node) for node in stored.all_nodes() if node.id in nodes):
            return None
        return replace(stored, version=Version(stored.version + 1))

    with unless_unreadable():
        await edit(cluster, NODES, next_version)
    return removed


def placement_command(
    partition: PartitionId, epoch: EpochMetadata | None, without: Collection[PlainNodeId]
) -> str:
    """The command that keeps a partition on its current replicas, except for these nodes."""
    current = epoch.current.replica_set if epoch and epoch.current else ()
    replicas = ",".join(plain_text(node) for node in current if node not in without)
    return f"partitions placement set {partition}" + (f" --replicas {replicas}" if replicas else "")


def _is_idle(node: Node) -> bool:
    """Whether the node is neither a read-write log server nor a voter, so it may be removable."""
    stores = node.has_role(Role.LOG_SERVER) and node.storage_state is StorageState.READ_WRITE
    return not stores and node.metadata_server_state is not MetadataServerState.MEMBER


def _still_unused(shown: Sequence[Node], stored: NodesConfiguration) -> list[Node]:
    """The current entries of the nodes to remove, except those that are removed already.

    Raises CtlError if a node has restarted, or an operator has made it an active worker again.
    """
    left = [(was, node) for was in shown if (node := stored.node(was.id)) is not None]
    for was, node in left:
        name = plain_text(node.id)
        if node.current_generation != was.current_generation:
            raise CtlError(f"{name} restarted meanwhile: it is not removed")
        if node.worker_state is WorkerState.ACTIVE and was.worker_state is not WorkerState.ACTIVE:
            raise CtlError(f"{name} became active in the worker role meanwhile: it is not removed")
    return [node for _, node in left]


async def _check(
    session: Session, configuration: NodesConfiguration, logs: Logs, nodes: Sequence[Node]
) -> None:
    """Raise CtlError if a log, a partition, the metadata store or a member needs a node."""
    leaving = {node.id for node in nodes}
    for node in nodes:
        if reason := unsafe_removal(node, logs):
            raise CtlError(reason)
    for node in nodes:
        if left := [one.id for one in configuration.further_members(node) if one.id not in leaving]:
            raise CtlError(
                f"{plain_text(node.id)} runs the further members {nodes_text(left)}: remove them "
                f"with it, or use `restatectl nodes retire {node.id}`"
            )
    for partition, epoch in (await _partitions_on(session, nodes)).items():
        needed = min(leaving & epoch.replicas)
        raise CtlError(
            f"{plain_text(needed)} is a replica of partition {partition}: use `restatectl "
            f"nodes set-worker-state --node {needed} --worker-state draining` and wait"
        )


async def _partitions_on(
    session: Session, nodes: Sequence[Node]
) -> dict[PartitionId, EpochMetadata]:
    """The partitions that have a replica on one of these nodes. Raises CtlError."""
    if not any(node.has_role(Role.WORKER) for node in nodes):
        return {}
    found: dict[PartitionId, EpochMetadata] = {}
    for row in await read_epochs(session, None):
        if isinstance(row.answer, CtlError):
            raise row.answer
        if row.answer is not None and any(node.id in row.answer.replicas for node in nodes):
            found[row.subject] = row.answer
    return found


async def commands_to_remove_votes(
    cluster: ClusterClient, gone: Collection[PlainNodeId]
) -> list[str]:
    """A command for each removed node that still votes. Empty if the Raft leader is silent."""
    servers = [
        node
        for node in (await cluster.nodes_configuration()).with_role(Role.METADATA_SERVER)
        if node.metadata_server_state is MetadataServerState.MEMBER and node.id not in gone
    ]
    answers = await cluster.ask_nodes(
        servers, MetadataServerSvc.Status, Empty(), LIVENESS_TIMEOUT_MS
    )
    for node, status in answers.items():
        if not isinstance(status, CtlError) and status.leader == node:
            voters = sorted(one for one in gone if one in status.configuration.members)
            return [f"metadata-server remove-node {plain_text(one)}" for one in voters]
    return []

"""Decides when a node that has started is *ready*: it does its share, so the next node may stop.

    its peers reach it ─▶ it votes ─▶ its log server takes records ─▶ its replicas have caught up

A node waits only for what the living nodes can bring about. Otherwise a cluster that lacks a node,
or has one stuck partition, would get no traffic at all. So dead peers do not count, and a partition
without a leader counts only while an election is likely.

Driven by `node.health.readiness_monitor`, which asks no more once the node is ready.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Set
from dataclasses import dataclass
from typing import Final

from restate_node.protocol.log.placement import ReconfigureLog, judge_log
from restate_node.types.ids import GenerationalNodeId, PartitionId, PlainNodeId, nodes_text
from restate_node.types.log.chains import Logs, ProviderKind, ReplicatedSegment
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.log.storage_rules import shortage
from restate_node.types.nodes import (
    MetadataServerState,
    Node,
    NodesConfiguration,
    Role,
    StorageState,
)
from restate_node.types.partitions import PartitionTable
from restate_node.types.texts.plurals import counted

NOT_STARTED: Final = "this node has not started its roles yet"
ELECTIONS_S_MAX: Final = 60.0
"""A partition that has no leader this long after the start of a node is taken as stuck."""


@dataclass(frozen=True, slots=True)
class StartProgress:
    """A starting node's view of itself and the cluster, from which its readiness is decided."""

    me: Node
    nodes: NodesConfiguration
    logs: Logs
    table: PartitionTable
    running_s: float
    dead: Set[PlainNodeId]
    reached_by: Set[PlainNodeId]
    """The peers that have connected to this process, and need no detour."""
    votes: bool
    """Whether the node is a voter, follows a leader, and has the entries up to its own start."""
    leaders: Mapping[PartitionId, GenerationalNodeId]
    """The living leaders, by partition."""
    behind: Set[PartitionId]
    """The partitions whose replica on this node has not caught up, or does not run yet."""
    full: Collection[PlainNodeId] = ()
    awaits_repair: bool = False
    improves_logs: bool = True


def obstacles(start: StartProgress) -> Iterator[str]:
    """Why the node is not ready, causes before their effects."""
    me = start.me
    is_lost = me.has_role(Role.LOG_SERVER) and me.storage_state is StorageState.DATA_LOSS
    if is_lost or start.awaits_repair:
        yield awaits_repair_text(me.id)
    peers = {node.id for node in start.nodes.all_nodes()} - start.dead - {me.id}
    if missing := peers - start.reached_by:
        yield f"{nodes_text(missing)} cannot reach this node yet"
    is_standby = me.metadata_server_state is MetadataServerState.STANDBY
    if me.has_role(Role.METADATA_SERVER) and not is_standby and not start.votes:
        yield "this node does not vote in the metadata store yet"
    leaderless = start.table.partitions.keys() - start.leaders.keys()
    is_electing = bool(leaderless) or not start.table.partitions
    if is_electing and start.running_s < ELECTIONS_S_MAX and _can_elect(start):
        yield "not all partitions have a leader yet"
    if behind := start.behind - leaderless:
        yield f"this node has not caught up in {counted(len(behind), 'partition')}"
    if narrow := sum(_will_widen(start, partition) for partition in start.leaders):
        yield f"this log server is not yet in the nodeset of {counted(narrow, 'log')}"


def awaits_repair_text(node: PlainNodeId) -> str:
    """The reason why a node that has lost its log data is not ready, with the repair command."""
    command = f"restatectl replicated-loglet repair --node N{node}"
    return f"the log server of this node has lost its data: run `{command}`"


def _can_elect(start: StartProgress) -> bool:
    """Whether enough nodes are alive for the partitions to get leaders.

    If not, readiness must not wait for leaders. The missing nodes may be started only after this
    node is ready.
    """
    one, provider = ReplicationProperty.of_nodes(1), start.logs.configuration
    needs = {Role.ADMIN: one, Role.WORKER: start.table.replication or one}
    if provider.kind is ProviderKind.REPLICATED:
        needs[Role.LOG_SERVER] = provider.replication
    return not any(
        shortage(needed, (n for n in start.nodes.with_role(role) if n.id not in start.dead))
        for role, needed in needs.items()
    )


def _will_widen(start: StartProgress, number: PartitionId) -> bool:
    """Whether the partition's leader is about to enlarge its log's nodeset by adding this node."""
    partition = start.table.partitions.get(number)
    chain = None if partition is None else start.logs.chain(partition.log_id)
    if not (start.improves_logs and partition and chain):
        return False
    if not isinstance(tail := chain.tail, ReplicatedSegment) or start.me.id in tail.params.nodeset:
        return False
    provider, leader = start.logs.configuration, start.leaders[number]
    plan = judge_log(partition.log_id, chain, provider, start.nodes, leader, start.full, start.dead)
    nodeset = plan.nodeset if isinstance(plan, ReconfigureLog) else ()
    return start.me.id in nodeset and len(nodeset) > len(tail.params.nodeset)

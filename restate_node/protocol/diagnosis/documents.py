"""Builds and merges the documents in which nodes report facts, and removes users' text from
them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import TypeAlias

from msgspec.structs import replace

from restate_node.types.diagnosis.facts import (
    BlockedReason,
    ClusterFacts,
    NodeFacts,
    ReplicaFacts,
    ReplicaPosition,
    ReplicationGroup,
    Topology,
    VoteFacts,
)
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.chains import Logs, ReplicatedSegment, SealMarker
from restate_node.types.messages.metadata import MetadataServerPhase, MetadataServerStatus
from restate_node.types.messages.processors import ProcessorStatus, ReplayStatus, RunMode
from restate_node.types.nodes import NodesConfiguration, Role, by_host
from restate_node.types.partitions import PartitionTable

_Segments: TypeAlias = dict[tuple[tuple[PlainNodeId, ...], str, PlainNodeId | None], set[int]]


def layout_of(nodes: NodesConfiguration, logs: Logs, table: PartitionTable) -> Topology:
    """Build the cluster's layout for a diagnosis from its metadata.

    A sealed log counts as open on all log servers, because its next append chooses a new nodeset.
    """
    wanted = str(logs.configuration.replication)
    servers = tuple(node.id for node in nodes.log_servers() if node.storage_state.in_new_nodesets)
    open_: _Segments = defaultdict(set)
    ended: _Segments = defaultdict(set)
    for log, chain in logs.chains.items():
        for segment in chain.segments:
            if isinstance(segment, SealMarker):
                open_[servers, wanted, None].add(log)
            elif isinstance(segment, ReplicatedSegment):
                params, is_open = segment.params, segment is chain.tail
                sequencer = params.sequencer.id if is_open else None
                key = tuple(sorted(params.nodeset)), str(params.replication), sequencer
                (open_ if is_open else ended)[key].add(log)
    workers = len(by_host(nodes.with_role(Role.WORKER)))
    return Topology(
        nodes.cluster_name,
        (nodes.version, logs.version, table.version),
        nodes.all_nodes(),
        len(table.partitions),
        workers if table.replication is None else table.replication.copies,
        wanted,
        _copies(open_),
        _copies(ended),
        nodes.held_since_ms,
        str(nodes.cluster_fingerprint or ""),
    )


def _copies(segments: _Segments) -> tuple[ReplicationGroup, ...]:
    return tuple(
        ReplicationGroup(nodeset, replication, tuple(sorted(logs)), sequencer)
        for (nodeset, replication, sequencer), logs in segments.items()
    )


def replica_of(status: ProcessorStatus) -> ReplicaFacts:
    """Extract a replica's facts from its processor status."""
    applied = status.applied_lsn or 0
    return ReplicaFacts(
        status.partition,
        is_leader=status.effective_mode is RunMode.LEADER,
        is_active=status.replay_status is ReplayStatus.ACTIVE,
        progress=ReplicaPosition(applied, max(applied, (status.target_tail_lsn or 1) - 1)),
        problem=status.problem,
        transfer=status.transfer,
        differs_at_lsn=status.differs_at_lsn,
        epoch=status.observed_epoch,
    )


def vote_of(node: PlainNodeId | None, status: MetadataServerStatus) -> VoteFacts:
    """Extract a node's Raft voting state from the status of its metadata server."""
    votes = status.phase is MetadataServerPhase.MEMBER
    nodes = tuple(sorted(status.voters))
    return VoteFacts(
        votes, votes and status.leader == node, nodes, status.voters_version, status.stalled
    )


def joined(documents: Sequence[ClusterFacts]) -> ClusterFacts:
    """Merge the facts that several nodes have reported, and keep the newest layout.

    If a node is silent in all documents, the reason from the first document is kept. That reason
    comes from the node's peers, whose view of the network may differ from the operator's.
    """
    layouts = (document.layout for document in documents if document.layout is not None)
    nodes = {node.name: node for document in documents for node in document.nodes}
    silences = {one.name: one for document in reversed(documents) for one in document.silences}
    return ClusterFacts(
        documents[0].taken_at_ms,
        max(layouts, key=lambda layout: sum(layout.versions), default=None),
        tuple(nodes.values()),
        tuple(silence for name, silence in sorted(silences.items()) if name not in nodes),
    )


def without_users_text(facts: ClusterFacts) -> ClusterFacts:
    """Redact the facts for a support bundle: drop keys, and messages that may quote a payload."""
    return replace(facts, nodes=tuple(map(_cleaned, facts.nodes)))


def _cleaned(node: NodeFacts) -> NodeFacts:
    work = replace(
        node.work,
        retried=tuple(replace(one, message="") for one in node.work.retried),
        paused=tuple(replace(one, message="") for one in node.work.paused),
        held_keys=tuple(replace(one, key=None) for one in node.work.held_keys),
    )
    return replace(node, work=work, replicas=tuple(_without_exceptions(node.replicas)))


def _without_exceptions(replicas: Iterable[ReplicaFacts]) -> Iterable[ReplicaFacts]:
    """The replicas without the exceptions that their problems quote, which may have users' text."""
    for replica in replicas:
        if replica.obstacle is BlockedReason.RECORD and replica.problem:
            lsn = replica.progress.applied_lsn
            yield replace(replica, problem=f"a record after LSN {lsn} cannot be applied")
        else:
            yield replica

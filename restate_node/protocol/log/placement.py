"""Decides whether a log needs a new segment, and on which log servers.

The node that leads a partition checks its log every few seconds. The log follows changes of the
default replication, its sequencer moves to the leader's node, and its nodeset follows the available
log servers.

A reconfiguration costs a seal, so a different nodeset alone is no reason for one. It is a reason if
the new nodeset is at least as large, or if the current one includes a log server that is not
read-write, or has too few nodes whose disks are not full. The second rule matters when an
operator drains one of three log servers: the log continues on the other two, instead of writing to
the server that is being drained. The new nodeset always satisfies the replication property;
otherwise nothing changes. Nor does it while too many nodes are dead to complete a seal: the log
may still take appends, and half a seal would stop it.

A log that an operator has sealed stays sealed until the next append. A log that readers have closed
because it had no writer (`types.log.chains.CLOSED_FOR_READERS`) is reopened as soon as possible.

Invariant: after a reconfiguration, the next check of the same cluster changes nothing.

Driven by `restate_node/bifrost/auto_reconfiguration.py` on the leader's node.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TypeAlias

import msgspec

from restate_node.protocol.disk_space import disks_blocking_log
from restate_node.protocol.log.nodesets import (
    UNUSED,
    Nodeset,
    PlacementFailure,
    Use,
    select_nodeset,
)
from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.types.ids import GenerationalNodeId, LogId, PlainNodeId, nodes_text, plain_text
from restate_node.types.log.chains import (
    Chain,
    ProviderConfiguration,
    ProviderKind,
    ReplicatedParams,
    ReplicatedSegment,
    SealMarker,
)
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import NodesConfiguration


class KeepSegment(msgspec.Struct, frozen=True):
    """Leave the log as it is."""

    reason: str


class ReconfigureLog(msgspec.Struct, frozen=True):
    """Seal the tail and extend the chain with this segment."""

    replication: ReplicationProperty
    nodeset: tuple[PlainNodeId, ...]
    reason: str


LogDecision: TypeAlias = KeepSegment | ReconfigureLog


def judge_log(
    log: LogId,
    chain: Chain,
    configuration: ProviderConfiguration,
    nodes: NodesConfiguration,
    me: GenerationalNodeId,
    full: Collection[PlainNodeId] = (),
    dead: Collection[PlainNodeId] = (),
    use: Use = UNUSED,
) -> LogDecision:
    """Decide whether a log keeps its last segment, or gets a new one on a better nodeset.

    `me` is this node, which leads the log's partition. `full` are nodes whose disk is full.
    """
    if configuration.kind is not ProviderKind.REPLICATED:
        return KeepSegment(f"new segments are {configuration.kind.value}")
    tail = chain.tail
    if isinstance(tail, SealMarker) and tail.is_by_order:
        return KeepSegment("the log is sealed until the next append")
    params = tail.params if isinstance(tail, ReplicatedSegment) else None
    if params is not None and (missed := missed_for_seal(params, nodes, dead)):
        # Half a seal would stop a log that may still take appends.
        return KeepSegment(f"the segment cannot be sealed without {nodes_text(missed)}")
    chosen = select_nodeset(
        log,
        configuration.replication,
        nodes,
        size_target=configuration.target_nodeset_size,
        previous=() if params is None else params.nodeset,
        own=me.id,
        full=full,
        dead=dead,
        use=use,
    )
    if isinstance(chosen, PlacementFailure):
        return KeepSegment(chosen.reason)
    reason = _cause(params, chosen, configuration, nodes, me, full)
    if isinstance(tail, SealMarker):
        reason = "a reader had closed it, and it can be written again"
    if reason is None:
        return KeepSegment("no better placement exists")
    return ReconfigureLog(configuration.replication, chosen.nodes, reason)


def missed_for_seal(
    params: ReplicatedParams, nodes: NodesConfiguration, dead: Collection[PlainNodeId]
) -> frozenset[PlainNodeId]:
    """The dead nodes that prevent a seal of the loglet. Empty if the living nodes can seal it."""
    quorum = NodesetChecker(params.nodeset, nodes, params.replication)
    missed = quorum.effective.intersection(dead)
    return frozenset() if quorum.f_majority(quorum.effective - missed).passed else missed


def _cause(
    params: ReplicatedParams | None,
    chosen: Nodeset,
    configuration: ProviderConfiguration,
    nodes: NodesConfiguration,
    me: GenerationalNodeId,
    full: Collection[PlainNodeId],
) -> str | None:
    if params is None:
        return "the default provider is replicated, the tail is not"
    if params.replication != configuration.replication:
        return f"replication changes from {params.replication} to {configuration.replication}"
    if params.sequencer != me:
        return f"the sequencer moves from {params.sequencer} to {me}"
    return _nodeset_cause(params, chosen, nodes, full)


def _nodeset_cause(
    params: ReplicatedParams,
    chosen: Nodeset,
    nodes: NodesConfiguration,
    full: Collection[PlainNodeId],
) -> str | None:
    present = params.nodeset
    if set(present) == set(chosen.nodes):
        return None
    unfit = [n for n in sorted(present) if not nodes.storage_state(n).in_new_nodesets]
    if unfit:
        # Also onto a smaller nodeset, or one of three log servers could never be drained.
        return "moves off " + ", ".join(
            f"{plain_text(n)} ({nodes.storage_state(n).value})" for n in unfit
        )
    if len(chosen.nodes) < len(present):
        blocking = disks_blocking_log(params, nodes, full)
        if not blocking or blocking.intersection(chosen.nodes):
            return None
        return "moves off " + ", ".join(f"{plain_text(n)} (disk full)" for n in sorted(blocking))
    return f"the nodeset changes from {nodes_text(present)} to {nodes_text(chosen.nodes)}"

"""Checks whether log servers can safely get another storage state, and plans the logs' moves.

    new nodesets    must still be possible with the living log servers that stay read-write
    old segments    must keep a copy of every record on log servers that still have their data
    one failure     should not stop the logs; where it would, the operator is warned

The first two refuse a change, but only if the change causes the problem: a cluster that has the
problem already may still be changed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace

import msgspec

from restate_node.protocol.log.nodesets import PlacementFailure, select_nodeset
from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.roles.admin.controller.plans import PlannedPlacement, plan_logs
from restate_node.types.ids import LogId, PlainNodeId, nodes_text
from restate_node.types.log.chains import Logs, ProviderKind, ReplicatedSegment
from restate_node.types.log.storage_rules import new_nodeset_candidates
from restate_node.types.nodes import NodesConfiguration, StorageState

REFUSED = "Safety-check failed: "
ABSENT_STATES = frozenset({StorageState.DISABLED, StorageState.GONE, StorageState.DATA_LOSS})
"""States in which a log server may lack records that were stored there."""


class StoragePlan(msgspec.Struct, frozen=True):
    """The effects of a change of storage states."""

    refusal: str | None
    warnings: tuple[str, ...]
    logs: dict[LogId, PlannedPlacement]


def plan_storage_states(
    nodes: NodesConfiguration,
    logs: Logs,
    changed: Collection[PlainNodeId],
    state: StorageState,
    dead: Collection[PlainNodeId] = (),
) -> StoragePlan:
    """Check whether the `changed` log servers can be set to `state`, and plan the effects."""
    after = nodes.edited(changed, lambda node: replace(node, storage_state=state))
    refusal = (
        _no_new_nodesets(nodes, after, logs)
        or _no_new_nodesets(nodes, after, logs, dead)
        or _records_lost(nodes, after, logs)
    )
    warnings = () if refusal else tuple(_warnings(nodes, after, logs))
    return StoragePlan(refusal, warnings, plan_logs(logs, after))


def _no_new_nodesets(
    before: NodesConfiguration,
    after: NodesConfiguration,
    logs: Logs,
    dead: Collection[PlainNodeId] = (),
) -> str | None:
    if logs.configuration.kind is not ProviderKind.REPLICATED:
        return None
    reason = _cannot_place(after, logs, dead)
    if reason is None or _cannot_place(before, logs, dead) is not None:
        return None
    return f"{REFUSED}lost the ability to generate nodesets: {reason}"


def _cannot_place(
    nodes: NodesConfiguration, logs: Logs, dead: Collection[PlainNodeId] = ()
) -> str | None:
    configuration = logs.configuration
    choice = select_nodeset(
        LogId(0),
        configuration.replication,
        nodes,
        size_target=configuration.target_nodeset_size,
        dead=dead,
    )
    return choice.reason if isinstance(choice, PlacementFailure) else None


def _records_lost(before: NodesConfiguration, after: NodesConfiguration, logs: Logs) -> str | None:
    for log, segment in _segments(logs):
        if _may_be_lost(segment, after) and not _may_be_lost(segment, before):
            nodes = nodes_text(segment.params.nodeset)
            return (
                f"{REFUSED}records of segment {segment.index} of log {log} on {nodes} may have "
                "no other copy; wait until the log has moved and is trimmed beyond it"
            )
    return None


def _may_be_lost(segment: ReplicatedSegment, nodes: NodesConfiguration) -> bool:
    """Whether all copies of a record may be on log servers that lack their data."""
    params = segment.params
    absent = [node for node in params.nodeset if nodes.storage_state(node) in ABSENT_STATES]
    healthy = nodes.edited(
        params.nodeset, lambda node: replace(node, storage_state=StorageState.READ_WRITE)
    )
    return NodesetChecker(params.nodeset, healthy, params.replication).write_quorum(absent)


def _segments(logs: Logs) -> Iterator[tuple[LogId, ReplicatedSegment]]:
    for log, chain in sorted(logs.chains.items()):
        for segment in chain.replicated:
            yield log, segment


def _warnings(before: NodesConfiguration, after: NodesConfiguration, logs: Logs) -> Iterator[str]:
    if logs.configuration.kind is not ProviderKind.REPLICATED:
        return
    fatal = _fatal_failures(after, logs)
    if fatal and not _fatal_failures(before, logs):
        yield (
            f"availability is compromised: appends will stop if one of {nodes_text(fatal)} fails; "
            "add a log server or lower the log replication"
        )


def _fatal_failures(nodes: NodesConfiguration, logs: Logs) -> list[PlainNodeId]:
    """The log servers whose single failure would leave no valid nodeset."""
    candidates = [node.id for node in new_nodeset_candidates(nodes.all_nodes())]
    return [node for node in candidates if _cannot_place(nodes, logs, (node,)) is not None]

"""Deliberate bugs in the placement of logs, replicas and leaders, and in reports to operators."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Any

import msgspec

from restate_node.bifrost.replicated.loglet_nodes import LogletNodes
from restate_node.protocol.controller import leaders
from restate_node.protocol.controller.absences import Absences
from restate_node.protocol.controller.cluster_view import ClusterView
from restate_node.protocol.log.durability import TrimQueue
from restate_node.roles.admin.controller import assignments
from restate_node.roles.admin.controller.cluster_state import (
    AliveNode,
    ClusterStateCollector,
    DeadNode,
    NodeEntry,
)
from restate_node.roles.admin.controller.reports import WorkerReports
from restate_node.runtime.simulated.patching import Original, around, replaced
from restate_node.sim.mutant import Mutant, mutant
from restate_node.types.ids import PartitionId, PlainNodeId
from restate_node.types.log.offsets import Lsn
from restate_node.types.nodes import Node, StorageState, WorkerState


def _furthest(
    _: Original, collector: ClusterStateCollector, node: PlainNodeId, entry: NodeEntry
) -> NodeEntry:
    """Each row of a partition shows the progress of the furthest replica."""
    if isinstance(entry, DeadNode):
        return entry
    furthest: dict[PartitionId, Lsn] = {}
    for other in collector.state.value.alive():
        for number, row in other.processors.items():
            furthest[number] = max(row.applied_lsn or Lsn(0), furthest.get(number, Lsn(0)))
    rows = {
        number: msgspec.structs.replace(row, applied_lsn=furthest[number] or None)
        for number, row in entry.processors.items()
    }
    return replace(entry, processors=rows)


@mutant(ClusterStateCollector, "_publish", around(ClusterStateCollector, "_present", _furthest))
def silence_is_health(
    inner: Original, collector: ClusterStateCollector, node: PlainNodeId, entry: NodeEntry
) -> None:
    """Status shows a node that does not answer as it was when it last did, and of all replicas
    of a partition the furthest (H1).
    """
    known = collector.state.value.nodes.get(node)
    if not (isinstance(entry, DeadNode) and isinstance(known, AliveNode)):
        inner(collector, node, entry)


read_only_in_nodesets = Mutant(
    "read-only-in-nodesets",
    "Log servers that an operator has set to read-only are chosen for new nodesets (C1).",
    (replaced(StorageState, "in_new_nodesets", StorageState.can_write),),
)


@mutant(vars(leaders)["_Election"], "_overload")
def leaders_swing(
    _: Original, election: Any, incumbent: PlainNodeId, chosen: PlainNodeId
) -> str | None:
    """A leader moves to whichever replica's node leads fewer partitions, and back (C2)."""
    load: Counter[PlainNodeId] = election._load
    return "it leads less" if load[chosen] < load[incumbent] else None


@mutant(ClusterView, "workers")
def drained_worker_is_eligible(inner: Original, view: ClusterView) -> tuple[Node, ...]:
    """A worker that drains keeps its partitions, and gets new ones (C3)."""
    drained = (node for node in view.nodes.all_nodes() if node.worker_state is WorkerState.DRAINING)
    return (*inner(view), *drained)


class ZeroLeaderCounts(Counter[PlainNodeId]):
    """Leader counts that always say that a node leads no partition."""

    def __setitem__(self, node: PlainNodeId, count: int) -> None:
        """Ignore the count."""


@mutant(leaders, "Counter")
def leaders_uncounted(*_: object) -> ZeroLeaderCounts:
    """Leaders are chosen without a look at how many partitions a node leads already (C4)."""
    return ZeroLeaderCounts()


lowering_is_ignored = Mutant(
    "lowering-is-ignored",
    "A segment needs all its copies to end, although the replication was lowered (V4).",
    (replaced(LogletNodes, "lowered", None),),
)


def _never(*_: object) -> bool:
    return False


@mutant(WorkerReports, "is_unheard", replaced(assignments, "_is_doubtful", _never))
def hasty_controller(*_: object) -> bool:
    """A controller decides before all workers have reported, and does not correct a worker that
    got a wrong order (C5).
    """
    return False


@mutant(Absences, "shorter_than")
def replaced_after_seconds(
    inner: Original, absences: Absences, limit_s: float, now: float
) -> dict[PlainNodeId, float]:
    """A node that is down loses its replicas after five seconds, whatever the delay is (C9)."""
    return inner(absences, min(limit_s, 5), now)


@mutant(TrimQueue, "due")
def trim_forgets_replica(inner: Original, *arguments: Any) -> Lsn | None:
    """A log is trimmed behind a snapshot, although a replica that is down needs it (C9)."""
    *others, _readers = arguments
    return inner(*others)

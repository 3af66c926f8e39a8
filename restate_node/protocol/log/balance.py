"""Decides which log gives up a busy log server for one that has fewer logs.

    logs   N1 N2 N3 N4          N1 N2 N3 N4
            6  6  6  0    ─▶     6  5  6  1    ─▶ … ─▶ until no move narrows a difference

A move replaces one node of one nodeset, and only concerns new records. Logs count for the host of
a log server, because its members share a disk. The writer's own node always stays.

Invariants: a move needs a difference of two logs, so moves come to an end. `placement` keeps the
nodeset that a move has chosen.

About every five seconds, one log moves. That also changes a nodeset that an operator has chosen,
unless `bifrost.disable-auto-improvement` is set.

Driven by `bifrost.auto_reconfiguration`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator
from typing import Final

from restate_node.protocol.log.nodesets import Nodeset, Use, select_nodeset
from restate_node.protocol.log.placement import ReconfigureLog
from restate_node.types.ids import GenerationalNodeId, LogId, PlainNodeId, plain_text
from restate_node.types.log.chains import Logs, ProviderKind, ReplicatedParams, ReplicatedSegment
from restate_node.types.nodes import NodesConfiguration, by_host

DIFFERENCE_MIN: Final = 2
TRIES_PER_SERVER_MAX: Final = 2
"""How many logs of one log server a search tries to move. Zones may forbid all moves, and each try
costs time.
"""


def writer_count(logs: Logs) -> int:
    """The number of nodes that sequence a log."""
    return len({params.sequencer.id for _, params in _open_segments(logs)})


def next_move(
    logs: Logs,
    nodes: NodesConfiguration,
    me: GenerationalNodeId,
    unfit: Collection[PlainNodeId] = (),
) -> tuple[LogId, ReconfigureLog] | None:
    """Choose a log to move from a busy log server to a less busy one, or None.

    Only logs whose sequencer is `me` are considered. `unfit` log servers are dead or full: they get
    no log, and their logs stay as they are.
    """
    if logs.configuration.kind is not ProviderKind.REPLICATED:
        return None
    use = _use_of_hosts(logs, nodes)
    fit = {node for node in use if nodes.storage_state(node).in_new_nodesets and node not in unfit}
    replication = logs.configuration.replication
    copies = [
        (log, params.nodeset, busy)
        for log, params in _open_segments(logs)
        if (params.sequencer, params.replication) == (me, replication)
        if fit.issuperset(params.nodeset) and (others := fit.difference(params.nodeset))
        for busy in params.nodeset
        if busy != me.id and use[busy] - min(map(use.__getitem__, others)) >= DIFFERENCE_MIN
    ]

    def choose(
        log: LogId, kept: Collection[PlainNodeId], *without: PlainNodeId
    ) -> set[PlainNodeId]:
        choice = select_nodeset(
            log,
            replication,
            nodes,
            size_target=logs.configuration.target_nodeset_size,
            previous=kept,
            own=me.id,
            excluded=without,
            use=use,
        )
        return set(choice.nodes) if isinstance(choice, Nodeset) else set()

    tries = Counter[PlainNodeId]()
    for log, present, busy in sorted(copies, key=lambda copy: -use[copy[2]]):
        tries[busy] += 1
        if tries[busy] > TRIES_PER_SERVER_MAX:
            continue
        chosen = choose(log, present, busy, *unfit)
        if len(chosen) != len(present) or len(added := chosen.difference(present)) != 1:
            continue
        # With a smaller difference, or a nodeset that `placement` would not keep, the log would
        # move back and forth.
        if use[busy] - use[new := added.pop()] >= DIFFERENCE_MIN and choose(log, chosen) == chosen:
            nodeset = tuple(new if node == busy else node for node in present)
            reason = f"{plain_text(busy)} has {use[busy]} logs, and {plain_text(new)} {use[new]}"
            return log, ReconfigureLog(replication, nodeset, reason)
    return None


def _open_segments(logs: Logs) -> Iterator[tuple[LogId, ReplicatedParams]]:
    for log, chain in logs.chains.items():
        if isinstance(tail := chain.tail, ReplicatedSegment):
            yield log, tail.params


def _use_of_hosts(logs: Logs, nodes: NodesConfiguration) -> Use:
    """For each log server, the number of logs on its host."""
    counts = Counter(node for _, params in _open_segments(logs) for node in params.nodeset)
    return {
        node.id: sum(counts[member.id] for member in members)
        for members in by_host(nodes.log_servers()).values()
        for node in members
    }

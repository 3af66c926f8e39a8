"""Decides whether a node is cut off from its cluster, so that load balancers should leave it.

A node cannot tell whether its peers have died or its own network has failed. If it gave up in both
cases, the last node of a cluster would turn away the calls that it can serve. So a node is cut off
only if both hold:

  * it misses half of the hosts or more, each with all its members. With fewer missing, the others
  are no better off, and
    leaders will move;
  * no partition works without the missing nodes: each one needs one of them as its leader, as its
    sequencer, or for the copies of its records.

A node that is cut off keeps both routes `/health` up, so that operators can reach it.

Driven by `cluster.isolation_monitor`.
"""

from __future__ import annotations

from collections.abc import Iterable, Set

from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.chains import InMemorySegment, ReplicatedSegment, Segment
from restate_node.types.nodes import NodesConfiguration, by_host


def is_cut_off(
    nodes: NodesConfiguration,
    missing: Set[PlainNodeId],
    led: Iterable[tuple[PlainNodeId, Segment]],
) -> bool:
    """Whether this node is cut off from its cluster, given the `missing` nodes.

    `led` has one pair for each partition with a living leader: the leader, and the last segment of
    the log.
    """
    if not missing:
        return False
    hosts = by_host(nodes.all_nodes()).values()
    if 2 * sum(all(node.id in missing for node in host) for host in hosts) < len(hosts):
        return False
    return not any(
        leader not in missing and _takes_records(tail, nodes, missing) for leader, tail in led
    )


def _takes_records(tail: Segment, nodes: NodesConfiguration, missing: Set[PlainNodeId]) -> bool:
    if not isinstance(tail, ReplicatedSegment):
        return isinstance(tail, InMemorySegment)
    params = tail.params
    checker = NodesetChecker(params.nodeset, nodes, params.replication)
    return params.sequencer.id not in missing and checker.write_quorum(checker.effective - missing)

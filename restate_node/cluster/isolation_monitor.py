"""Tells the health page of the ingress whether this node is cut off from its cluster, or demoted.
`protocol.gossip.isolation` decides.

A peer is *missing* while it is out of reach. For a node that is cut off, it stays missing during
its probation, in which that node would send it no calls.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import structlog

from restate_node.cluster.membership import Membership
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.protocol.gossip.isolation import is_cut_off
from restate_node.runtime.watch import first_change, revisions
from restate_node.types.ids import PlainNodeId, plain_text
from restate_node.types.log.chains import Segment
from restate_node.types.messages.gossip import NodeLiveness

logger = structlog.get_logger(__name__)

_RETURNING: Final = (NodeLiveness.DEAD, NodeLiveness.SUSPECT)


class IsolationMonitor:
    """Follows the membership; `run` is a task of the node."""

    def __init__(self, metadata: MetadataCache, membership: Membership) -> None:
        self._metadata = metadata
        self._membership = membership
        self._missing: frozenset[PlainNodeId] = frozenset()
        self._is_cut_off = False

    def cut_off(self) -> str | None:
        """The reason why clients should use another node. None if this node reaches its cluster."""
        if self._is_cut_off:
            return f"this node cannot reach {self._names()}: ask another node"
        if self._membership.is_demoted:
            return "broken links separate this node from the majority: ask another node"
        return None

    async def run(self) -> None:
        """Run until cancelled."""
        metadata, membership = self._metadata, self._membership
        view = (membership.states, membership.leaders, metadata.nodes, metadata.logs)
        while True:
            self._judge()
            await first_change(*revisions(membership.out_of_reach, *view if self._missing else ()))

    def _judge(self) -> None:
        nodes, was_cut_off = self._metadata.nodes.value, self._is_cut_off
        missing = self._membership.out_of_reach.value
        if was_cut_off:
            state_of = self._membership.state_of
            missing |= {node for node in self._missing if state_of(node) in _RETURNING}
        self._missing = missing.intersection(node.id for node in nodes.all_nodes())
        self._is_cut_off = is_cut_off(nodes, self._missing, self._led())
        if self._is_cut_off and not was_cut_off:
            logger.warning("node is cut off from its cluster", missing=self._names())
        elif was_cut_off and not self._is_cut_off:
            logger.info("node has contact with its cluster again")

    def _led(self) -> Iterator[tuple[PlainNodeId, Segment]]:
        leaders, alive = self._membership.leaders.value, self._membership.alive.value
        for partition in self._metadata.partition_table.value.partitions.values():
            leader = leaders.get(partition.id)
            chain = self._metadata.logs.value.chain(partition.log_id)
            if leader and chain and leader.node in alive and not leader.has_ended:
                yield leader.node.id, chain.tail

    def _names(self) -> str:
        return ", ".join(map(plain_text, sorted(self._missing)))

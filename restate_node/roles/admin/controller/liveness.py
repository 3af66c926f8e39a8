"""The part of the failure detector that the admin role uses.

`cluster.membership.Membership` implements it in every node. Tests of the role use one of their own,
because the role's reaction to a death must not depend on how the detector finds it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from restate_node.runtime.watch import Watch
from restate_node.types.ids import GenerationalNodeId, PartitionId, PlainNodeId
from restate_node.types.messages.gossip import (
    BrokenLink,
    Leadership,
    NodeLiveness,
    NodesByDiskHealth,
)


class Liveness(Protocol):
    """The living nodes and the leaders, as this node knows them."""

    @property
    def states(self) -> Watch[Mapping[PlainNodeId, NodeLiveness]]: ...

    @property
    def alive(self) -> Watch[frozenset[GenerationalNodeId]]: ...

    @property
    def leaders(self) -> Watch[Mapping[PartitionId, Leadership]]: ...

    @property
    def disks(self) -> Watch[NodesByDiskHealth]: ...

    def state_of(self, node: PlainNodeId) -> NodeLiveness: ...

    def last_seen_ms(self, node: PlainNodeId) -> int | None: ...

    def broken_links(self) -> tuple[BrokenLink, ...]: ...

    def wrong_clocks(self) -> Mapping[PlainNodeId, int]: ...


def dead_in(states: Mapping[PlainNodeId, NodeLiveness]) -> frozenset[PlainNodeId]:
    """The nodes that are dead or about to stop. A node that is still starting is not among them."""
    absent = (NodeLiveness.DEAD, NodeLiveness.FAILING_OVER)
    return frozenset(node for node, state in states.items() if state in absent)

"""Makes the log avoid nodes that the failure detector considers dead.

A call to a machine that vanished would wait for its timeout. So as soon as the failure detector
considers its node dead, this closes the connections to it. Every pending call then fails, appenders
open another segment, and readers use another log server.
"""

from __future__ import annotations

from collections.abc import Mapping

from restate_node.bifrost.replicated.provider import ReplicatedProvider
from restate_node.cluster.membership import Membership
from restate_node.fabric.fabric import Fabric
from restate_node.types.ids import GenerationalNodeId, PlainNodeId
from restate_node.types.messages.gossip import NodeLiveness


class Failover:
    """Follows `Membership.states`; `run` is a task of the node."""

    def __init__(
        self, membership: Membership, provider: ReplicatedProvider, fabric: Fabric
    ) -> None:
        self._membership = membership
        self._provider = provider
        self._fabric = fabric
        self._dead: frozenset[PlainNodeId] = frozenset()

    async def run(self) -> None:
        """Follow the node states until cancelled."""
        states = self._membership.states
        while True:
            revision = states.revision
            self._follow(states.value)
            await states.changed(revision)

    def _follow(self, states: Mapping[PlainNodeId, NodeLiveness]) -> None:
        dead = frozenset(node for node, state in states.items() if state is NodeLiveness.DEAD)
        for node in sorted(dead - self._dead):
            self._fabric.hang_up(node, "the node counts as dead")
        self._dead = dead
        self._provider.suspect(dead)


def alive_in(membership: Membership, node: GenerationalNodeId) -> bool:
    """Whether this generation of the node is alive."""
    return node in membership.alive.value

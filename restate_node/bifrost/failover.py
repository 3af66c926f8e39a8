"""Makes the log avoid nodes that the failure detector considers dead.

A call to a machine that vanished would wait for its timeout. So as soon as the failure detector
considers its node dead, this closes the connections to it. Every pending call then fails, appenders
open another segment, and readers use another log server.

The same holds for a demoted node that is out of reach. Small packets may still pass on its link, so
its log server would answer a seal with records that it then cannot send.
"""

from __future__ import annotations

from restate_node.bifrost.replicated.provider import ReplicatedProvider
from restate_node.cluster.membership import Membership
from restate_node.fabric.fabric import Fabric
from restate_node.runtime.watch import first_change, revisions
from restate_node.types.ids import GenerationalNodeId, PlainNodeId
from restate_node.types.messages.gossip import NodeLiveness


class Failover:
    """Closes the connections to nodes that `Membership.states` reports as dead.

    `run` is its task.
    """

    def __init__(
        self, membership: Membership, provider: ReplicatedProvider, fabric: Fabric
    ) -> None:
        self._membership = membership
        self._provider = provider
        self._fabric = fabric
        self._dead: frozenset[PlainNodeId] = frozenset()

    async def run(self) -> None:
        """Follow the node states until cancelled."""
        membership = self._membership
        while True:
            seen = revisions(membership.states, membership.out_of_reach)
            self._follow(membership)
            await first_change(*seen)

    def _follow(self, membership: Membership) -> None:
        states = membership.states.value
        dead = frozenset(node for node, state in states.items() if state is NodeLiveness.DEAD)
        for node in sorted(dead - self._dead):
            self._fabric.hang_up(node, "the node counts as dead")
        self._dead = dead
        unusable = membership.demoted.value & membership.out_of_reach.value
        self._fabric.fail_fast(unusable)
        self._provider.suspect(dead | unusable)


def alive_in(membership: Membership, node: GenerationalNodeId) -> bool:
    """Whether this generation of the node is alive."""
    return node in membership.alive.value

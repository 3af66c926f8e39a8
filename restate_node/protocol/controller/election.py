"""Decides which admin node is the controller, and how often it looks at the cluster.

Each admin node decides for itself, from gossip. The controller is the living admin node with the
smallest id. If its disk is failing, the first one with a sound disk takes over, because a node may
block on such a disk at any moment. A node that has not reported its disk yet does not take over.

A node that is cut off considers all others dead, and so becomes a controller. If it appointed
leaders, they would depose the sound ones when the network returns. So a controller decides
nothing while half of the voters are dead or on probation.

Driven by the controller of the admin role.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Set
from math import inf
from typing import Final

from restate_node.types.ids import GenerationalNodeId, PlainNodeId
from restate_node.types.messages.gossip import NodeLiveness, NodesByDiskHealth
from restate_node.types.nodes import MetadataServerState, NodesConfiguration, Role
from restate_node.types.partitions import PartitionTable

REST_PER_PARTITION_S: Final = 0.0002
"""The pause that each partition adds after a poll: several times the CPU time that it adds to the
poll."""
REST_MAX_S: Final = 1.0
STRAGGLERS_S: Final = 1.5
"""The probations of nodes that return together end this far apart at most."""
SILENT_MS_MAX: Final = 2_000
_ABSENT: Final = (NodeLiveness.DEAD, NodeLiveness.SUSPECT)


def rest_s(table: PartitionTable) -> float:
    """How long the controller pauses after it has checked all partitions.

    Without the pause, each report of each worker node would cause a check, and in a large cluster
    the controller's node would do nothing else.
    """
    return min(len(table.partitions) * REST_PER_PARTITION_S, REST_MAX_S)


def controller_of(
    nodes: NodesConfiguration, alive: Set[GenerationalNodeId], disks: NodesByDiskHealth
) -> GenerationalNodeId | None:
    """The controller; None if no admin node is alive."""
    lives = (admin.current_generation for admin in nodes.with_role(Role.ADMIN))
    living = (life for life in lives if life in alive)
    first = next(living, None)
    if first is None or first.id not in disks.failing:
        return first
    return next((life for life in living if life.id in disks.sound), first)


class MinorityGuard:
    """Decides whether the controller must abstain. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._minority_at_s = -inf

    def must_abstain(
        self,
        nodes: NodesConfiguration,
        states: Mapping[PlainNodeId, NodeLiveness],
        silent_ms: Callable[[PlainNodeId], int],
        now_s: float,
    ) -> bool:
        """Whether the controller must decide nothing now.

        `silent_ms` returns the time since a node's last sign of life.
        """
        everyone = nodes.all_nodes()
        voters = [n.id for n in everyone if n.metadata_server_state is MetadataServerState.MEMBER]
        absent = {voter for voter in voters if states.get(voter) in _ABSENT}
        if absent:  # A node that is cut off declares its peers dead a tick apart.
            absent.update(voter for voter in voters if silent_ms(voter) > SILENT_MS_MAX)
        if absent and 2 * len(absent) >= len(voters):
            self._minority_at_s = now_s
            return True
        is_recent = now_s - self._minority_at_s < STRAGGLERS_S
        return is_recent and NodeLiveness.SUSPECT in states.values()

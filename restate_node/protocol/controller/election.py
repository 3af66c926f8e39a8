"""Decides which admin node is the controller, and how often it looks at the cluster.

Each admin node decides for itself, from gossip. The controller is the living admin node with the
smallest id. If its disk is failing, the first one with a sound disk takes over, because a node may
block on such a disk at any moment. A node of release 0.3.0 or older reports no disk, and does not
know this rule: so it never takes over.

Driven by the controller of the admin role.
"""

from __future__ import annotations

from collections.abc import Set
from typing import Final

from restate_node.types.ids import GenerationalNodeId
from restate_node.types.messages.gossip import NodesByDiskHealth
from restate_node.types.nodes import NodesConfiguration, Role
from restate_node.types.partitions import PartitionTable

REST_PER_PARTITION_S: Final = 0.0002
"""Several times the CPU time that a partition adds to one poll."""
REST_MAX_S: Final = 1.0


def rest_s(table: PartitionTable) -> float:
    """The pause after a look at all partitions. Without it, each report of each worker node would
    cause a poll, and the node of a large cluster's controller would do nothing else.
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

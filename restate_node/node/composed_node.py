"""A node with the parts that its start adds: all that the release reconciler, checks and schedules
need. `node.node` starts and stops it.
"""

from __future__ import annotations

from restate_node.node.base_node import BaseNode
from restate_node.node.members.supervisor import MemberSupervisor
from restate_node.node.running_node import RunningNode
from restate_node.roles.worker.manager import PartitionManager
from restate_node.runtime.ports import Clock


class ComposedNode(BaseNode):
    """A bare node and its parts."""

    running: RunningNode | None = None
    """None while the node starts. Code that runs only after `ready` reads `parts`."""
    members: MemberSupervisor | None = None
    """Only the first of several members on a host has one."""

    @property
    def parts(self) -> RunningNode:
        """The parts of a node that is ready, or was."""
        assert self.running is not None, "the node has started"
        return self.running

    @property
    def partitions(self) -> PartitionManager | None:
        """The partitions of a worker that has started."""
        worker = self.running and self.running.worker
        return worker and worker.partitions

    @property
    def clock(self) -> Clock:
        """The clock of the cluster. While this node starts, its own clock."""
        return self.ports.clock if self.running is None else self.running.membership.clock

    async def synchronize(self) -> None:
        """Give the newest services and settings to the further members of the host."""
        if self.members is not None:
            await self.members.synchronize()

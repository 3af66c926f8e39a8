"""A node with the parts that its start adds: all that the release reconciler, checks and schedules
need. `node.node` starts and stops it.
"""

from __future__ import annotations

from restate_node.node.core import BaseNode
from restate_node.node.members.supervisor import MemberSupervisor
from restate_node.node.parts import RunningNode
from restate_node.protocol.readiness import awaits_repair_text
from restate_node.roles.log_server.service import LogServerState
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
    def awaits_repair(self) -> bool:
        """Whether its log server has started without its data, and is not repaired yet."""
        log_server = self.running and self.running.log_server
        return log_server is not None and log_server.server.state is LogServerState.STARTING_UP

    @property
    def clock(self) -> Clock:
        """The clock of the cluster. While this node starts, its own clock."""
        return self.ports.clock if self.running is None else self.running.membership.clock

    def cannot_write(self) -> str | None:
        """Why all health routes answer 503: the disk is full, or a store has failed or is lost."""
        log_server = self.running and self.running.log_server
        if log_server and log_server.server.failure.value is not None:
            return "the log store of this node has failed: check its disk, and restart it"
        # Only an operator who has set the option expects such a node behind a load balancer.
        if self.awaits_repair and not self.options.log_server.repair_after_data_loss:
            assert self.cache.me is not None, "the node has joined"
            return awaits_repair_text(self.cache.me.id)
        if self.partitions and self.partitions.has_failed_store:
            return "a partition store of this node keeps failing: check its disk"
        return self.disk_watch.no_room()

    async def synchronize(self) -> None:
        """Give the newest services and settings to the further members of the host."""
        if self.members is not None:
            await self.members.synchronize()

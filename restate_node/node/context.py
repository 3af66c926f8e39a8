"""A node as its services see it: its `NodeCore`, the means to join a cluster, and the parts that
its start adds. `node.node` starts and stops it.
"""

from __future__ import annotations

from collections.abc import Callable

from restate_node.cluster.formation import ClusterFormation, StartingNode
from restate_node.cluster.metadata.client import MetadataRejected
from restate_node.node.config.resolution import NOTHING_INFERRED, InferredOptions
from restate_node.node.core import NodeCore
from restate_node.node.hosted_roles.metadata_server import MetadataServerRole
from restate_node.node.identity.reachability import ReachabilityChecker
from restate_node.node.members.supervisor import MemberSupervisor
from restate_node.node.parts import NodeParts
from restate_node.node.ports import Ports
from restate_node.node.start import join
from restate_node.protocol.readiness import awaits_repair_text
from restate_node.roles.log_server.service import LogServerState
from restate_node.roles.worker.manager import PartitionManager
from restate_node.runtime.ports import Clock
from restate_node.types.cluster.cluster_configuration import ClusterConfiguration
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.messages.metadata import MetadataServerPhase
from restate_node.types.nodes import Role
from restate_node.types.options.node import NodeOptions


class NodeContext(NodeCore):
    """The state of one node, at any moment between its start and its stop."""

    running: NodeParts | None = None
    """The running parts; None while the node starts. Code that runs only after `ready` reads
    `parts`."""
    members: MemberSupervisor | None = None
    """The supervisor of the further members. Only the first of several members on a host has
    one."""
    waits_for_steps = True
    """Whether an orderly stop waits for the running steps of HTTP services."""

    def __init__(
        self,
        options: NodeOptions,
        ports: Ports,
        directory: str,
        inferred: InferredOptions = NOTHING_INFERRED,
    ) -> None:
        super().__init__(options, ports, directory, inferred)
        self.metadata_role = (
            MetadataServerRole(self) if self.has_role(Role.METADATA_SERVER) else None
        )
        """The only role that exists before the join: operators provision the cluster on it."""
        self.metadata_server = self.metadata_role and self.metadata_role.server
        self.awaited_calls: Callable[[], set[RawInvocationId]] = set
        """Returns the invocations for whose results clients wait at this node's ingress."""
        self.forming = self._build_forming()
        self.reachability = ReachabilityChecker(
            options, self.address, self.fabric, self.cache, self.client, self.forming
        )

    @property
    def parts(self) -> NodeParts:
        """The running parts of the node. Use it only after the node has become ready."""
        assert self.running is not None, "the node has started"
        return self.running

    @property
    def partitions(self) -> PartitionManager | None:
        """The partition manager. None while the node starts, or if it lacks the worker role."""
        worker = self.running and self.running.worker
        return worker and worker.partitions

    @property
    def awaits_repair(self) -> bool:
        """Whether the node's log server has started without its data, and is not repaired yet."""
        log_server = self.running and self.running.log_server
        return log_server is not None and log_server.server.state is LogServerState.STARTING_UP

    def stops_alone(self) -> bool:
        """Whether the node waits for its steps, and no other host runs that could take over."""
        if self.stop_began_s is None or self.running is None or not self.waits_for_steps:
            return False
        return all(self.is_on_host(node.id) for node in self.running.membership.alive.value)

    @property
    def clock(self) -> Clock:
        """The clock of the cluster. While this node starts, its own clock."""
        return self.ports.clock if self.running is None else self.running.membership.clock

    async def provision(self, wanted: ClusterConfiguration) -> bool:
        """Create the cluster for an operator. Returns False if it exists already. Raises
        MetadataError.
        """
        if self.metadata_server is None:
            text = (
                "this node has no metadata-server role: run `restatectl provision` at one that has"
            )
            raise MetadataRejected(text)
        return await self.forming.found(wanted)

    def belongs_to_cluster(self) -> bool | None:
        """Whether this node or its data belongs to a cluster. None until the data is read."""
        if self.has_joined_before or self.cache.me is not None:
            return True
        if self.metadata_server is None:
            return False
        phase = self.metadata_server.phase
        if phase is MetadataServerPhase.STARTING_UP:
            return None
        return phase is not MetadataServerPhase.AWAITING_PROVISIONING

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

    def _build_forming(self) -> ClusterFormation:
        name = self.options.node_name
        configured = self.options.metadata_client.addresses
        is_admin = Role.ADMIN in self.options.roles
        starter = StartingNode(
            name,
            self.address.pinned,
            configured,
            join.goal(self.options),
            self.belongs_to_cluster,
            defers=not is_admin and self.inferred.provisions_by_default,
            awaits_operator=is_admin and not self.options.auto_provision,
        )
        return ClusterFormation(
            starter, self.fabric, self.cache, self.ports.clock, self.ports.stream()
        )

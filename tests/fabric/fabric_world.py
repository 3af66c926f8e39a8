"""Two nodes with a fabric each, over the simulated network."""

from __future__ import annotations

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.fabric.fabric import Fabric
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.network import SimNetwork
from restate_node.runtime.task_center import TaskCenter
from restate_node.types.cluster.cluster_secret import ClusterSecret
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.ids import GenerationalNodeId, PlainNodeId, Version
from restate_node.types.nodes import Node, NodesConfiguration
from tests.worlds import SimWorld

CLUSTER = "a-cluster"


def node(number: int, generation: int = 1) -> GenerationalNodeId:
    return GenerationalNodeId(PlainNodeId(number), generation)


def address(number: int) -> str:
    return f"http://node-{number}:5122/"


def members(version: int = 1, *, fingerprint: int = 7, newest: int = 1) -> NodesConfiguration:
    """Nodes 1 to 3; node 2 in its `newest` generation."""
    nodes = {
        PlainNodeId(number): Node(
            f"node-{number}",
            node(number, newest if number == 2 else 1),
            address(number),
            frozenset(),
        )
        for number in (1, 2, 3)
    }
    return NodesConfiguration(Version(version), CLUSTER, nodes, cluster_fingerprint=fingerprint)


class FabricHost:
    """One process."""

    def __init__(self, network: SimNetwork, loop: SimLoop, number: int, generation: int = 1):
        self.process = loop.boot(f"node-{number}")
        self.tasks = TaskCenter()
        self.cache = MetadataCache(CLUSTER)
        self.cache.joined_as(node(number, generation))
        self.cache.install(MetadataKind.NODES_CONFIGURATION, members())
        self.transport = network.transport(self.process, address(number))
        self._rng = loop.streams.stream(f"fabric-{number}")
        self.fabric = self.with_secret(None)

    def with_secret(self, secret: ClusterSecret | None) -> Fabric:
        """Another fabric takes over, as if the node had been started with this secret."""
        self.fabric = Fabric(self.transport, self.cache, self.tasks, self._rng, secret)
        return self.fabric


class FabricWorld(SimWorld):
    def __init__(self, loop: SimLoop) -> None:
        super().__init__(loop)
        self.one = FabricHost(self.network, loop, 1)
        self.two = FabricHost(self.network, loop, 2)


tell = FabricWorld.tell

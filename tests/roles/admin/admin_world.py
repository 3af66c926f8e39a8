"""Nodes with real fabrics over the simulated network, and hand-driven liveness: what the tests of
the admin role share.
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.fabric.fabric import Fabric
from restate_node.runtime.simulated.hosts import Incarnation, SimClock
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.network import SimNetwork
from restate_node.runtime.task_center import TaskCenter
from restate_node.runtime.watch import Watch
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.ids import (
    GenerationalNodeId,
    PartitionId,
    PlainNodeId,
    Version,
)
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.gossip import BrokenLink, Leadership, NodesByDiskHealth
from restate_node.types.messages.gossip import NodeLiveness as Believed
from restate_node.types.nodes import Node, NodesConfiguration, Role, StorageState, WorkerState
from restate_node.types.partitions import PartitionTable

ALL_ROLES = frozenset(Role)


def life(node: int, generation: int = 1) -> GenerationalNodeId:
    return GenerationalNodeId(PlainNodeId(node), generation)


def member(node: int, generation: int = 1, roles: frozenset[Role] = ALL_ROLES) -> Node:
    return Node(
        f"node-{node}",
        life(node, generation),
        f"http://node-{node}:5122/",
        roles,
        storage_state=StorageState.READ_WRITE,
        worker_state=WorkerState.ACTIVE,
    )


def members(*nodes: Node, version: int = 1) -> NodesConfiguration:
    return NodesConfiguration(
        Version(version), "test", {node.id: node for node in nodes}, cluster_fingerprint=7
    )


class HandLiveness:
    """Reports the liveness that the test sets for each node."""

    def __init__(self, *alive: GenerationalNodeId) -> None:
        self.alive: Watch[frozenset[GenerationalNodeId]] = Watch(frozenset(alive))
        self.states: Watch[Mapping[PlainNodeId, Believed]] = Watch(
            {node.id: Believed.ALIVE for node in alive}
        )
        self.leaders: Watch[Mapping[PartitionId, Leadership]] = Watch({})
        self.disks = Watch(NodesByDiskHealth())
        self.clocks: dict[PlainNodeId, int] = {}
        self.seen_ms: dict[PlainNodeId, int] = {}
        self.full: dict[PlainNodeId, float] = {}

    def state_of(self, node: PlainNodeId) -> Believed:
        return self.states.value.get(node, Believed.DEAD)

    def last_seen_ms(self, node: PlainNodeId) -> int | None:
        return self.seen_ms.get(node)

    def full_disks(self) -> Mapping[PlainNodeId, float]:
        return self.full

    def broken_links(self) -> tuple[BrokenLink, ...]:
        return ()

    def wrong_clocks(self) -> Mapping[PlainNodeId, int]:
        return self.clocks

    def set(self, node: GenerationalNodeId, state: Believed) -> None:
        self.states.set({**self.states.value, node.id: state})
        others = {other for other in self.alive.value if other.id != node.id}
        self.alive.set(frozenset(others | ({node} if state is Believed.ALIVE else set())))


@dataclass
class Host:
    """One node: its fabric, cache and tasks."""

    me: GenerationalNodeId
    incarnation: Incarnation
    cache: MetadataCache
    fabric: Fabric
    tasks: TaskCenter


@dataclass
class World:
    """Nodes that share one configuration."""

    loop: SimLoop
    network: SimNetwork = field(init=False)
    hosts: dict[int, Host] = field(default_factory=dict[int, Host])
    nodes: NodesConfiguration = field(default_factory=members)

    def __post_init__(self) -> None:
        self.network = SimNetwork(self.loop, random.Random(0))
        self.clock = SimClock(self.loop)

    def start(self, node: int, generation: int = 1, roles: frozenset[Role] = ALL_ROLES) -> Host:
        """Boot a node and let it join, known to all."""
        joined = member(node, generation, roles)
        incarnation = self.loop.boot(f"node-{node}")
        cache = MetadataCache("test")
        tasks = TaskCenter()
        transport = self.network.transport(incarnation, joined.address)
        fabric = Fabric(transport, cache, tasks, random.Random(node))
        cache.joined_as(joined.current_generation)
        host = Host(joined.current_generation, incarnation, cache, fabric, tasks)
        self.hosts[node] = host
        self.change(joined)
        return host

    def change(self, *changed: Node) -> None:
        """Install a new nodes configuration on all hosts at once."""
        nodes = {**self.nodes.nodes, **{node.id: node for node in changed}}
        version = Version(self.nodes.version + 1)
        self.nodes = replace(self.nodes, version=version, nodes=nodes)
        for host in self.hosts.values():
            host.cache.install(MetadataKind.NODES_CONFIGURATION, self.nodes)

    def partition(self, count: int, copies: int, version: int = 1) -> None:
        """Install a partition table on all hosts."""
        replication = ReplicationProperty.of_nodes(copies)
        table = PartitionTable.equal_ranges(count, replication, Version(version))
        for host in self.hosts.values():
            host.cache.install(MetadataKind.PARTITION_TABLE, table)

    def kill(self, node: int) -> None:
        self.loop.kill(self.hosts.pop(node).incarnation)

"""The nodes of a cluster under test: real nodes on simulated machines.

    SimNetwork, SimServices        shared by all
    machine n1, n2, n3 ── disk, clock           outlive the node's process
         └ one process after the other ── Node  killed, stopped, started again

On a loop of the simulator, a process can be killed like with kill -9: no code of it runs any more,
not even `finally`, and data that its disk had not synced is lost. An ordinary loop cannot do that
to its tasks, so there a process can only be stopped.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any, Final, Protocol

from restate_node.node.config.resolution import resolve
from restate_node.node.node import Node
from restate_node.node.ports import Ports
from restate_node.runtime.ports import Clock
from restate_node.runtime.processes import Coprocess
from restate_node.runtime.services import ServiceTransport
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.hosts import CrashKind, Incarnation
from restate_node.runtime.simulated.network import SimNetwork
from restate_node.runtime.simulated.random_streams import RandomStreams
from restate_node.runtime.simulated.volume import SimVolume
from restate_node.testing.errors import NotPossible, StartFailed
from restate_node.testing.redundancy import survives_any_kill
from restate_node.types.ids import GenerationalNodeId, PartitionId
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.processors import ProcessorStatus, ReplayStatus, RunMode
from restate_node.types.nodes import DEFAULT_ROLES
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.worker import WorkerOptions

PORT: Final = 5122
NAMES: Final = ("n1", "n2", "n3", "n4", "n5")
CLUSTER_NAME: Final = "testing"
SKEW_MS_MAX: Final = 2**62
"""The allowed clock skew. All machines share one clock, which jumps, so no node may conclude that
its clock is wrong."""
REPLACEMENT_DELAY_MS: Final = 5_000
"""A short delay before a dead node is replaced: stores are small, and a test kills its next node
within seconds."""


class ProcessRunner(Protocol):
    """Starts and ends simulated processes. Implemented by `SimLoop`."""

    def boot(self, host: str) -> Incarnation: ...

    def spawn(
        self, incarnation: Incarnation, main: Coroutine[Any, Any, Any], name: str | None = None
    ) -> asyncio.Task[Any]: ...

    def kill(self, incarnation: Incarnation, death: CrashKind = CrashKind.KILLED) -> None: ...


class AsyncioProcessRunner:
    """Processes on an ordinary event loop. They can only end gracefully."""

    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}

    def boot(self, host: str) -> Incarnation:
        self._numbers[host] = self._numbers.get(host, 0) + 1
        return Incarnation(host, self._numbers[host])

    def spawn(
        self, incarnation: Incarnation, main: Coroutine[Any, Any, Any], name: str | None = None
    ) -> asyncio.Task[Any]:
        loop = asyncio.get_running_loop()
        return loop.create_task(main, name=name, context=incarnation.context.copy())

    def kill(self, incarnation: Incarnation, death: CrashKind = CrashKind.KILLED) -> None:
        raise NotPossible(f"{incarnation} cannot be killed in real time: use virtual time, or stop")


class Environment(Protocol):
    """The clocks, service transports and SQL query program that a test's nodes depend on."""

    def clock(self, host: str) -> Clock: ...

    def services(self, incarnation: Incarnation) -> ServiceTransport: ...

    def query_program(self) -> Callable[[], Coprocess] | None: ...


@dataclass(slots=True)
class Machine:
    """One machine, with its running process if there is one."""

    name: str
    volume: SimVolume
    incarnation: Incarnation | None = None
    node: Node | None = None
    process: asyncio.Task[Any] | None = None
    failure: str | None = None
    """Why the node ended unexpectedly."""

    @property
    def is_ready(self) -> bool:
        return self.is_alive and self.node is not None and self.node.ready.value

    @property
    def is_alive(self) -> bool:
        return self.incarnation is not None and self.incarnation.alive and self.process is not None


@dataclass(slots=True)
class Machines:
    """All machines of a cluster."""

    processes: ProcessRunner
    environment: Environment
    network: SimNetwork
    streams: RandomStreams
    options: Sequence[NodeOptions]
    by_name: dict[str, Machine] = field(init=False)
    _whole_at: float = 0.0
    """When all messages that the last network split delayed have arrived, by the network's clock.
    """

    def __post_init__(self) -> None:
        names = [str(options.node_name) for options in self.options]
        self.by_name = {
            name: Machine(name, SimVolume(name, self.streams.stream(f"disk/{name}")))
            for name in names
        }

    @property
    def ready(self) -> list[Machine]:
        """The machines whose nodes accept requests."""
        return [machine for machine in self.by_name.values() if machine.is_ready]

    def find(self, name: str) -> Machine:
        """Find a machine by name. Raises NotPossible if it does not exist."""
        machine = self.by_name.get(name)
        if machine is None:
            raise NotPossible(f"unknown node {name!r}; the nodes are {', '.join(self.by_name)}")
        return machine

    # ------------------------------------------------------------ processes

    def start(self, name: str) -> None:
        """Start a node that is down, without waiting until it is ready."""
        machine = self.find(name)
        if machine.is_alive:
            raise NotPossible(f"{name} is already running: kill or stop it first")
        machine.failure = machine.node = None
        incarnation = machine.incarnation = self.processes.boot(name)
        life = self._live(machine, incarnation)
        machine.process = self.processes.spawn(incarnation, life, name)

    def kill(self, name: str) -> None:
        """Kill a node at once, like kill -9."""
        machine = self.find(name)
        if not machine.is_alive or machine.incarnation is None:
            raise NotPossible(f"{name} is not running")
        self.processes.kill(machine.incarnation)
        machine.node = machine.process = None

    async def stop(self, name: str) -> None:
        """Stop a node gracefully, like SIGTERM."""
        machine = self.find(name)
        if not machine.is_alive or machine.node is None or machine.process is None:
            raise NotPossible(f"{name} is not running")
        machine.node.tasks.request_shutdown("the test stops it")
        await asyncio.wait([machine.process])
        if machine.incarnation is not None:
            machine.incarnation.die(CrashKind.KILLED)
        machine.node = machine.process = None

    async def _live(self, machine: Machine, incarnation: Incarnation) -> None:
        """Run a node. This is the main task of its process."""
        options = next(each for each in self.options if each.node_name == machine.name)
        try:
            ports = self._ports(machine, incarnation, options)
            node = machine.node = Node(options, ports, machine.name)
            cause = await node.run()
            if cause.error is not None:
                machine.failure = f"{type(cause.error).__name__}: {cause.error}"
        except Exception as error:
            machine.failure = f"{type(error).__name__}: {error}"

    def _ports(self, machine: Machine, incarnation: Incarnation, options: NodeOptions) -> Ports:
        return Ports(
            clock=self.environment.clock(machine.name),
            transport=self.network.transport(incarnation, str(options.advertised_address)),
            disk=SimDisk(machine.volume, incarnation),
            rng=Random(self.streams.stream(f"node/{incarnation}").getrandbits(64)),
            services=self.environment.services(incarnation),
            secret_bytes=self.streams.stream(f"secrets/{incarnation}").randbytes,
            start_query_process=self.environment.query_program(),
        )

    # ------------------------------------------------------------ network

    def partition(self, groups: Sequence[Sequence[str]]) -> None:
        """Split the network. Only machines of the same group reach each other."""
        self.network.partition([[self.find(name).name for name in group] for group in groups])

    def heal(self) -> None:
        """Reconnect all machines."""
        if self._is_cut:
            network = self.network
            self._whole_at = network.context.now() + network.context.options.retransmit_seconds_max
        self.network.heal()

    # ------------------------------------------------------------ state

    def check(self) -> None:
        """Raise StartFailed if a node has ended unexpectedly."""
        for machine in self.by_name.values():
            if machine.failure is not None:
                raise StartFailed(f"{machine.name} ended unexpectedly: {machine.failure}")

    def leader_of(self, partition: int) -> str | None:
        """The node that leads the partition now."""
        for machine in self.ready:
            for status in _statuses(machine.node):
                if status.partition == partition and status.effective_mode is RunMode.LEADER:
                    return machine.name
        return None

    @property
    def is_settled(self) -> bool:
        """Whether the cluster is stable, so that no request waits for a lost answer.

        Every running node is then ready and up to date, every partition has a leader, and all nodes
        agree on the leaders and the living nodes.
        """
        alive = [machine for machine in self.by_name.values() if machine.is_alive]
        if not alive or not all(machine.is_ready for machine in alive):
            return False
        nodes = [machine.node for machine in alive if machine.node is not None]
        statuses = [(node.cache.me, status) for node in nodes for status in _statuses(node)]
        if any(status.replay_status is not ReplayStatus.ACTIVE for _, status in statuses):
            return False
        led = {
            status.partition: me
            for me, status in statuses
            if status.effective_mode is RunMode.LEADER and me is not None
        }
        if len(led) != self.options[0].default_num_partitions:
            return False
        lives = frozenset(me for node in nodes if (me := node.cache.me) is not None)
        return all(_sees(node, lives, led) for node in nodes)

    @property
    def survives_any_kill(self) -> bool:
        """Whether all nodes are ready, and the cluster survives the loss of any single node."""
        nodes = [machine.node for machine in self.ready if machine.node is not None]
        partitions = self.options[0].default_num_partitions
        return len(nodes) == len(self.options) and survives_any_kill(nodes, partitions)

    @property
    def is_at_rest(self) -> bool:
        """Whether the cluster is settled, and no pause or network split delays a message."""
        is_whole = not self._is_cut and self.network.context.now() >= self._whole_at
        return self.is_settled and is_whole and not self._is_asking

    @property
    def _is_cut(self) -> bool:
        """Whether some running nodes cannot reach each other. Nodes notice that later."""
        alive = {machine.name for machine in self.by_name.values() if machine.is_alive}
        return any(alive.issuperset((source, to)) for source, to, _ in self.network.links.cuts())

    @property
    def _is_asking(self) -> bool:
        """Whether a call is backing off before it retries to reach a leader."""
        nodes = (machine.node for machine in self.ready)
        return any(node and node.parts.calls.pausing_count for node in nodes)

    @property
    def progress(self) -> tuple[tuple[str, int, int], ...]:
        """How far each replica has applied its log. Changes while something happens."""
        return tuple(
            (machine.name, status.partition, status.applied_lsn or 0)
            for machine in self.ready
            for status in _statuses(machine.node)
        )


def _statuses(node: Node | None) -> list[ProcessorStatus]:
    return [] if node is None or node.partitions is None else node.partitions.statuses()


def _sees(
    node: Node, lives: frozenset[GenerationalNodeId], led: dict[PartitionId, GenerationalNodeId]
) -> bool:
    """Whether the node's view of living nodes and leaders is correct."""
    if node.parts.membership.alive.value != lives:
        return False
    leaders = node.parts.membership.leaders.value
    return led == {number: leaders[number].node for number in led if number in leaders}


def address_of(name: str) -> str:
    """The address of a node."""
    return f"http://{name}:{PORT}/"


def node_options(nodes: int, partitions: int, changes: NodeOptions) -> list[NodeOptions]:
    """Derive the options of each node from `changes`, adding all roles and the node's own name."""
    names = NAMES[:nodes]
    addresses = tuple(map(address_of, names))
    replication = ReplicationProperty.of_nodes(1 if nodes == 1 else 2)
    if changes.worker.replica_replacement_delay_ms == WorkerOptions().replica_replacement_delay_ms:
        worker = replace(changes.worker, replica_replacement_delay_ms=REPLACEMENT_DELAY_MS)
        changes = replace(changes, worker=worker)
    return [
        resolve(
            replace(
                changes,
                roles=DEFAULT_ROLES,
                cluster_name=CLUSTER_NAME,
                node_name=name,
                auto_provision=name == names[0],
                advertised_address=address_of(name),
                default_num_partitions=partitions,
                default_replication=replication,
                metadata_client=replace(changes.metadata_client, addresses=addresses),
                gossip=replace(changes.gossip, time_skew_threshold_ms=SKEW_MS_MAX),
            ),
            name,
        )
        for name in names
    ]

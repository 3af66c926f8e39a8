"""A cluster of real nodes on simulated machines.

    SimLoop ── time, order, death          one per run
      ├ SimNetwork                         one per run
      └ host n1, n2, n3 ── SimVolume       outlives its processes
           └ life n1#1, n1#2, … ── Node    one at a time

The world acts as process manager: it starts processes, and starts them again soon after they ended.
It is a finding if a node ends without an order or a fault that explains it, or if it logs an ERROR.

Clients and probes of a node run *inside* its process (`on_life`): they are frozen and killed with
it, like a client in the same process, and never see a node after its death.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextvars import Context
from dataclasses import dataclass, field, replace
from random import Random
from typing import Concatenate, Final, ParamSpec

from restate_node.bifrost.log import Bifrost
from restate_node.node.config.resolution import resolve
from restate_node.node.members.setup import as_member
from restate_node.node.node import Node
from restate_node.node.ports import Ports
from restate_node.roles.log_server import log_store
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.hosts import CrashKind, Incarnation, ProcessState, SimClock
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.network import SimNetwork, authority
from restate_node.runtime.simulated.objects import ObjectFaults, SimBucket
from restate_node.runtime.simulated.services import SimServices
from restate_node.runtime.simulated.volume import SimVolume
from restate_node.sim.formation import SHARED_NAME, Formation, name_service, plain
from restate_node.sim.history.events import CopyCorrupted, Event, NodeEnded, NodeReady, NodeStarted
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.probes.bucket import BucketProbe
from restate_node.sim.scenario import DESTINATION, PLAIN, DataLossKind, Scenario
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import DEFAULT_ROLES
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.worker import WorkerOptions

RESTART_SECONDS: Final = 0.5
CLOCK_SKEW_MS_MAX: Final = 200
CHECK_INTERVAL_MS: Final = 6_000
"""Nodes scrub their stores and compare their replicas several times in a run."""
PORT: Final = 5122
LOG_STORE: Final = log_store.DIRECTORY
RECORDS: Final = log_store.DATA

_Fields = ParamSpec("_Fields")
_WORLD: Final = Context()
"""The context of the world's own tasks, which belong to no process."""


@dataclass(frozen=True, slots=True)
class WorldOptions:
    """Size of the cluster."""

    hosts: tuple[str, ...] = ("n1", "n2", "n3")
    replication: int = 2
    partitions: int = 2
    scenario: Scenario = PLAIN
    formation: Formation | None = None
    changed: Callable[[NodeOptions], NodeOptions] = lambda options: options
    """Changes the options of each node."""
    members: Mapping[str, tuple[str, int]] = field(default_factory=dict[str, tuple[str, int]])
    """The machines whose nodes are further members: the first member of each, and its number."""

    @property
    def forms(self) -> Formation:
        """The way in which the cluster forms. The default is the procedure of the manual."""
        return self.formation or plain([host for host in self.hosts if host not in self.members])

    def further_members(self, first: str) -> list[str]:
        return [machine for machine, (host, _) in self.members.items() if host == first]

    @property
    def first_replication(self) -> int:
        """The replication with which the cluster is provisioned."""
        return 1 if self.scenario.grows else self.replication


@dataclass(frozen=True, slots=True)
class NodeIncarnation:
    """One process of a node, from its start to its end, as clients and probes see it."""

    node: Node
    incarnation: Incarnation
    recorder: Recorder
    rng: Random

    @property
    def name(self) -> str:
        return repr(self.incarnation)

    @property
    def host(self) -> str:
        return self.incarnation.host

    @property
    def bifrost(self) -> Bifrost:
        return self.node.parts.log.bifrost

    def record(
        self,
        kind: Callable[Concatenate[float, str, _Fields], Event],
        *fields: _Fields.args,
        **named: _Fields.kwargs,
    ) -> None:
        """Record an event that this process observes now."""
        self.recorder.add(kind(self.recorder.now(), self.name, *fields, **named))


@dataclass(slots=True)
class Host:
    """A simulated machine, with its disk and its current process."""

    name: str
    volume: SimVolume
    clock: SimClock
    step_seconds: float = 0.0
    """How long each callback of a process keeps the CPU busy."""
    wanted: bool = False
    """Whether a process should run on this host."""
    stopping: Incarnation | None = None
    """The last process that was told to stop."""
    excuses: int = 0
    """The number of causes that explain the host's errors and exits, such as a disk fault or an
    operator."""
    has_lost_store: bool = False
    """Whether its log store is gone or an older copy. Then the node may never serve again, and must
    say so and end."""
    life: NodeIncarnation | None = None
    incarnation: Incarnation | None = None
    node: Node | None = None
    """The node of the current process, ready or not."""


OnLife = Callable[[NodeIncarnation], None]
OnFinding = Callable[[str], None]


@dataclass(slots=True)
class World:
    """The machines, and the cluster on them."""

    loop: SimLoop
    options: WorldOptions
    recorder: Recorder
    on_finding: OnFinding
    on_life: OnLife
    network: SimNetwork = field(init=False)
    bucket: SimBucket = field(init=False)
    bucket_watch: BucketProbe = field(init=False)
    services: SimServices = field(init=False)
    machines: dict[str, Host] = field(init=False)
    _processes: list[asyncio.Task[None]] = field(
        init=False, default_factory=list[asyncio.Task[None]]
    )
    """References to tasks: the loop has none, and would let them be collected."""

    def __post_init__(self) -> None:
        streams, trace = self.loop.streams, self.loop.trace
        self.network = SimNetwork(self.loop, streams.stream("network"), tracer=trace)
        lookup = name_service(self._started, streams.stream("names"))
        self.network.names[authority(_address(SHARED_NAME))] = lambda host: tuple(
            map(_address, lookup(host))
        )
        self.bucket = SimBucket(streams.stream("objects"), tracer=trace)
        self.bucket_watch = BucketProbe(self.recorder)
        self.bucket.on_written = self.bucket_watch
        load = self.options.scenario.load
        behaviour = None if load is None else load.services
        self.services = SimServices(self.loop, streams.stream("services"), behaviour, trace)
        skew = streams.stream("clocks")
        self.machines = {
            name: Host(
                name,
                SimVolume(name, streams.stream(f"disk/{name}"), tracer=trace),
                SimClock(self.loop, skew.randint(-CLOCK_SKEW_MS_MAX, CLOCK_SKEW_MS_MAX)),
            )
            for name in self.options.hosts
        }

    @property
    def hosts(self) -> Sequence[str]:
        return self.options.hosts

    @property
    def lives(self) -> list[NodeIncarnation]:
        """The nodes that are ready now."""
        lives = [host.life for host in self.machines.values()]
        return [life for life in lives if life is not None and life.incarnation.alive]

    @property
    def all_ready(self) -> bool:
        lost = [host for host in self.machines.values() if host.has_lost_store]
        return len(self.lives) == len(self.machines) - len(lost)

    @property
    def all_vote(self) -> bool:
        """Whether each host is a voter of the metadata store, and all of them know it."""
        servers = [life.node.metadata_server for life in self.lives]
        groups = [server.replica.voters for server in servers if server and server.replica]
        return [len(voters) for voters in groups] == [len(self.hosts)] * len(self.hosts)

    def volume(self, host: str) -> SimVolume:
        return self.machines[host].volume

    def _started(self) -> list[str]:
        return [name for name, host in self.machines.items() if host.incarnation is not None]

    # ------------------------------------------------------------ processes

    def start(self, host: str) -> None:
        """Start a process on the host, unless one runs."""
        machine = self.machines[host]
        machine.wanted = True
        if machine.incarnation is not None and machine.incarnation.alive:
            return
        machine.incarnation = self.loop.boot(host)
        machine.incarnation.step_seconds = machine.step_seconds
        self.recorder.add(NodeStarted(self.recorder.now(), repr(machine.incarnation)))
        process = self._live(machine, machine.incarnation)
        self._processes.append(self.loop.spawn(machine.incarnation, process, "node"))

    def crash(self, host: str, death: CrashKind) -> None:
        """End the host's process. It stays down until `start`."""
        machine = self.machines[host]
        machine.wanted = False
        self._bury(machine, death, death.value)

    def stop(self, host: str) -> None:
        """Send SIGTERM to the host's process, or kill it if it is not ready. It stays down until
        `start`.
        """
        machine = self.machines[host]
        if (life := machine.life) is None:
            self.crash(host, CrashKind.KILLED)
            return
        machine.wanted, machine.stopping = False, life.incarnation
        context = life.incarnation.context.copy()
        self.loop.call_soon(life.node.tasks.request_shutdown, "SIGTERM", context=context)

    def is_down(self, host: str) -> bool:
        incarnation = self.machines[host].incarnation
        return incarnation is None or not incarnation.alive

    def pause(self, host: str) -> None:
        incarnation = self.machines[host].incarnation
        if incarnation is not None:
            self.loop.pause(incarnation)

    def resume(self, host: str) -> None:
        incarnation = self.machines[host].incarnation
        if incarnation is not None and incarnation.life is ProcessState.PAUSED:
            self.loop.resume(incarnation)

    def slow_down(self, host: str, step_seconds: float) -> None:
        machine = self.machines[host]
        machine.step_seconds = step_seconds
        if machine.incarnation is not None:
            machine.incarnation.step_seconds = step_seconds

    def turn_clock(self, host: str, by_ms: int) -> None:
        self.machines[host].clock.offset_ms += by_ms

    def rot(self, host: str) -> None:
        """Corrupt a record on this host of which another log server has a copy.

        No log survives corruption of the only copy, even if its record was not acknowledged.
        """
        others = [self.volume(name) for name in self.machines if name != host]
        records = [
            volume.stores[LOG_STORE].families[RECORDS]
            for volume in others
            if LOG_STORE in volume.stores
        ]

        def is_elsewhere(key: bytes, value: bytes) -> bool:
            return any(rows.get(key) == value for rows in records)

        struck = self.volume(host).flip_bit(LOG_STORE, RECORDS, is_elsewhere)
        if struck is not None:
            where = f"{struck.path} {struck.family} {struck.key.hex()}"
            self.recorder.add(CopyCorrupted(self.recorder.now(), host, where))

    def lose_store(self, host: str) -> None:
        """Cut the power, and delete the log server's database, or its newest synced writes."""
        self.crash(host, CrashKind.POWER_LOST)
        volume = self.volume(host)
        if volume.coin() or not volume.damage_log(LOG_STORE):
            volume.lose(LOG_STORE)
        self.machines[host].has_lost_store = True
        self.recorder.add(CopyCorrupted(self.recorder.now(), host, LOG_STORE))

    def later(self, seconds: float, action: Callable[[], None]) -> None:
        """Call the action after a delay, outside of all processes, so that no fault can stop it."""
        self.loop.call_later(seconds, action, context=_WORLD)

    def excuse(self, host: str, excused: bool) -> None:
        """Set whether a fault explains errors of the host's processes, so that they are allowed."""
        self.machines[host].excuses += 1 if excused else -1

    def is_excused(self, life: str) -> bool:
        """Whether a fault explains the errors of the process named `life`."""
        host = self.machines.get(life.split("#")[0])
        return host is not None and (host.excuses > 0 or host.has_lost_store)

    def heal(self) -> None:
        """Undo the remaining effects of faults, and start the hosts that are down."""
        self.network.heal()
        self.bucket.faults, self.bucket.outage = ObjectFaults(), False
        for host, machine in self.machines.items():
            self.resume(host)
            if not machine.has_lost_store:
                self.start(host)

    # ------------------------------------------------------------ one life

    async def _live(self, machine: Host, incarnation: Incarnation) -> None:
        """Build a node and run it until it ends, inside its own process."""
        try:
            node = self._build(machine, incarnation)
            watcher = asyncio.ensure_future(self._greet(machine, incarnation, node))
            cause = await node.run()
            watcher.cancel()
            reason = cause.reason
        except Exception as error:
            reason = f"{type(error).__name__}: {error}"
        self.loop.call_soon(self._ended, machine, incarnation, reason, context=_WORLD)

    def _build(self, machine: Host, incarnation: Incarnation) -> Node:
        address = _address(machine.name)
        ports = Ports(
            clock=machine.clock,
            transport=self.network.transport(incarnation, address),
            disk=SimDisk(machine.volume, incarnation),
            secret_bytes=self.loop.streams.stream(f"secrets/{incarnation}").randbytes,
            rng=self.loop.streams.stream(f"node/{incarnation!r}"),
            objects=self.bucket.mount(incarnation) if self.options.scenario.snapshots else None,
            services=self.services.mount(incarnation),
            open_backup=lambda url: (self.bucket.mount(incarnation), url.rpartition("/")[2]),
        )
        plain = node_options(machine.name, self.options)
        options = resolve(self.options.changed(plain), machine.name)
        if (member := self.options.members.get(machine.name)) is not None:
            options = as_member(replace(options, node_name=member[0]), member[1])
        node = machine.node = Node(options, ports, machine.name)
        return node

    async def _greet(self, machine: Host, incarnation: Incarnation, node: Node) -> None:
        await node.ready.until(bool)
        rng = self.loop.streams.stream(f"clients/{incarnation!r}")
        machine.life = NodeIncarnation(node, incarnation, self.recorder, rng)
        self.recorder.add(NodeReady(self.recorder.now(), repr(incarnation), node.cache.fingerprint))
        if machine.has_lost_store:
            self.on_finding(f"{incarnation!r} serves, although its log server has lost its data")
        self.on_life(machine.life)

    def _ended(self, machine: Host, incarnation: Incarnation, reason: str) -> None:
        """Handle a process that has ended by itself. This runs outside of all processes."""
        is_ordered = machine.stopping is incarnation and reason == "SIGTERM"
        if not is_ordered and not machine.excuses and not machine.has_lost_store:
            self.on_finding(f"{incarnation!r} ended by itself: {reason}")
        if machine.incarnation is incarnation:
            self._bury(machine, CrashKind.KILLED, reason)
        self.loop.call_later(RESTART_SECONDS, self._restart, machine, context=_WORLD)

    def _restart(self, machine: Host) -> None:
        if machine.wanted and not machine.has_lost_store:
            self.start(machine.name)

    def _bury(self, machine: Host, death: CrashKind, reason: str) -> None:
        machine.life = None
        if machine.incarnation is None or not machine.incarnation.alive:
            return
        self.loop.kill(machine.incarnation, death)
        self.recorder.add(NodeEnded(self.recorder.now(), repr(machine.incarnation), reason))
        for member in self.options.further_members(machine.name):
            self.crash(member, death)


def _address(host: str) -> str:
    return f"http://{host}:{PORT}/"


def node_options(host: str, world: WorldOptions) -> NodeOptions:
    """The options of a node of the cluster: the defaults, with all roles."""
    plain = NodeOptions()
    first, _ = world.members.get(host, (host, 1))
    addresses = tuple(map(_address, world.forms.known[first]))
    return replace(
        plain,
        roles=DEFAULT_ROLES,
        cluster_name="simulated",
        node_name=host,
        auto_provision=host in world.forms.automatic,
        advertised_address=_address(host),
        default_num_partitions=world.partitions,
        default_replication=ReplicationProperty.of_nodes(world.first_replication),
        metadata_client=replace(plain.metadata_client, addresses=addresses),
        log_server=replace(plain.log_server, scrub_interval_ms=CHECK_INTERVAL_MS),
        worker=_worker_options(plain.worker, world.scenario),
    )


def _worker_options(plain: WorkerOptions, scenario: Scenario) -> WorkerOptions:
    snapshots = plain.snapshots
    if (policy := scenario.snapshots) is not None:
        snapshots = replace(
            snapshots,
            destination=DESTINATION,
            snapshot_interval_num_records=policy.every_records,
            snapshot_interval_ms=policy.every_ms,
            num_retained=policy.retained,
        )
    invoker = plain.invoker
    if scenario.load is not None and scenario.load.slots_max is not None:
        invoker = replace(invoker, concurrent_invocations_limit=scenario.load.slots_max)
    return replace(
        plain,
        invoker=invoker,
        durability_mode=scenario.durability,
        trim_delay_interval_ms=scenario.trim_delay_ms,
        replica_replacement_delay_ms=scenario.replacement_delay_ms
        or plain.replica_replacement_delay_ms,
        snapshots=snapshots,
        scrub_interval_ms=CHECK_INTERVAL_MS,
        # Replicas that have applied lost records do differ. Otherwise that is an ERROR.
        verify_interval_ms=0 if scenario.losses is DataLossKind.BEYOND else CHECK_INTERVAL_MS,
    )

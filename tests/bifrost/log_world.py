"""A small simulated cluster: hosts with a fabric, a log server and the log.

The metadata store is one dictionary that all hosts reach. Everything else is the real code on a
simulated network and disks. Tests run code *inside* a host (`Host.run`), so that it dies with the
host.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, TypeVar, cast

from msgspec import Struct

from restate_node.bifrost.chain_writer import ChainWriter
from restate_node.bifrost.log import Bifrost
from restate_node.bifrost.loglet import AppendResult, Loglet
from restate_node.bifrost.replicated.provider import ReplicatedProvider
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.metadata.client import MetadataClient
from restate_node.cluster.metadata.errors import MetadataUnavailable
from restate_node.cluster.metadata.sync import MetadataSync
from restate_node.fabric.fabric import Fabric
from restate_node.fabric.router import Reply
from restate_node.protocol.log.sequencer import SequencerOptions
from restate_node.roles.log_server.log_store import LogStore
from restate_node.roles.log_server.repair import RepairTarget
from restate_node.roles.log_server.service import LogServer
from restate_node.roles.log_server.start import StartMode
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.hosts import CrashKind, Incarnation, SimClock
from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.simulated.volume import SimVolume
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.types.backoff import Backoff
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.cluster.metadata_kv import (
    VersionedValue,
)
from restate_node.types.ids import (
    GenerationalNodeId,
    LogId,
    PlainNodeId,
    SegmentIndex,
    Version,
    loglet_id,
)
from restate_node.types.log.chains import (
    Logs,
    ProviderConfiguration,
    ProviderKind,
    ReplicatedParams,
)
from restate_node.types.log.offsets import OLDEST_OFFSET
from restate_node.types.log.records import RecordBatch, pack
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.log import LogletHeader, Status
from restate_node.types.nodes import Node, NodesConfiguration, Role, StorageState
from restate_node.wire.logs import encode_logs
from restate_node.wire.metadata_keys import LOGS_KEY, NODES_CONFIGURATION_KEY
from restate_node.wire.nodes import decode_nodes_configuration, encode_nodes_configuration
from tests.worlds import MemoryStore, SimWorld

T = TypeVar("T")

CLUSTER = "a-cluster"
LOG = LogId(0)
REPLICATION = ReplicationProperty.of_nodes(2)
CACHE_BYTES = 1024 * 1024
NO_ANSWER = RpcFailure(RpcCode.TIMEOUT, "no answer")


def refusal(status: Status) -> LogletHeader:
    return LogletHeader(status, OLDEST_OFFSET, OLDEST_OFFSET, False)


def node_id(number: int) -> PlainNodeId:
    return PlainNodeId(number)


def batch(*records: str) -> RecordBatch:
    return pack([record.encode() for record in records])


class AtomicStore(MemoryStore):
    """Each operation, also an update, takes effect after one random moment."""

    def __init__(self, rng: random.Random) -> None:
        super().__init__()
        self._rng = rng

    async def update(
        self, key: str, edit: Callable[[bytes | None], bytes | None], *, timeout_s: float = 5.0
    ) -> bytes | None:
        await self._travel(executed=True)
        found = self.values.get(key)
        blob = edit(None if found is None else found.data)
        if blob is None:
            return None if found is None else found.data
        version = Version(1 if found is None else found.version + 1)
        self.values[key] = VersionedValue(version, blob)
        self.writes += 1
        return blob

    async def _travel(self, *, executed: bool) -> None:
        await asyncio.sleep(self._rng.uniform(0.0005, 0.003))
        if not self.available:
            raise MetadataUnavailable("the store is down", maybe_executed=True)


class Host:
    """One process of a node."""

    def __init__(self, world: World, number: int, generation: int, mode: StartMode) -> None:
        self.world = world
        self.mode = mode
        self.id = PlainNodeId(number)
        self.me = GenerationalNodeId(self.id, generation)
        self.process: Incarnation = world.loop.boot(world.name(number))
        self.address = world.address(number)
        self.hung: set[PlainNodeId] = set()

    async def start(self) -> None:
        """Start all parts that the log needs. Runs inside the host."""
        world = self.world
        rng = world.rng
        self.tasks = TaskCenter()
        self.cache = MetadataCache(CLUSTER)
        self.cache.joined_as(self.me)
        self.cache.install_blob(
            MetadataKind.NODES_CONFIGURATION, encode_nodes_configuration(world.nodes)
        )
        self.cache.install_blob(MetadataKind.LOGS, world.table.values[LOGS_KEY].data)
        self.fabric = Fabric(
            world.network.transport(self.process, self.address), self.cache, self.tasks, rng
        )
        self.clock = SimClock(world.loop)
        store = LogStore.open(SimDisk(world.volume(self.id), self.process))
        self.log_store = store
        self.log_server = LogServer(store, self.fabric, self.tasks)
        self.log_server.start(self.mode)
        metadata = cast(MetadataClient, world.table)
        self.repaired = RepairTarget(self.log_server, store, self.cache, metadata, self.clock)
        self.sync = MetadataSync(self.cache, self.fabric, self._read, 1.0)
        self.tasks.spawn(TaskKind.METADATA_SYNC, "sync", self.sync.run())
        self.chain_writer = ChainWriter(self.cache, metadata)
        self.tasks.spawn(TaskKind.BIFROST, "keeper", self.chain_writer.run())
        self.provider = ReplicatedProvider(
            self.cache,
            self.fabric,
            self.clock,
            rng,
            world.is_alive,
            world.sequencer_options,
            CACHE_BYTES,
        )
        self.bifrost = Bifrost(
            self.cache,
            self.chain_writer,
            self.provider,
            self.clock,
            rng,
            Backoff(0.01, 0.1),
            hung_disks=lambda: self.hung,
        )

    async def _read(self, key: str) -> bytes | None:
        value = await self.world.table.get(key)
        return value.data if value is not None else None

    async def run(self, activity: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine inside the host and wait for it. Never returns if the host is killed."""
        return await self.world.loop.spawn(self.process, activity)

    def spawn(self, activity: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = self.world.loop.spawn(self.process, activity)
        self.world.spawned.append(task)
        return task

    def loglet(self, params: ReplicatedParams) -> Loglet:
        return self.provider.loglet(params)

    @contextmanager
    def answering(
        self, kind: type[Struct], answer: Struct | RpcFailure, after_s: float = 0.0
    ) -> Iterator[None]:
        """Meanwhile, requests of this kind get that answer and have no effect."""

        def handle(_peer: object, _request: object, reply: Reply) -> None:
            if after_s:
                self.world.loop.call_later(after_s, reply, answer)
            else:
                reply(answer)

        handlers = self.fabric.router._handlers
        real, handlers[kind] = handlers[kind], handle
        yield
        handlers[kind] = real


class World(SimWorld):
    """All hosts, and the state that outlives them."""

    def __init__(self, loop: SimLoop, *, hosts: int = 3, kind: ProviderKind | None = None) -> None:
        super().__init__(loop)
        self.rng = loop.streams.stream("test")
        self.sequencer_options = SequencerOptions()
        self.table = AtomicStore(self.rng)
        self.hosts: dict[int, Host] = {}
        self.spawned: list[asyncio.Task[Any]] = []
        loop.world = self  # type: ignore[attr-defined]  # lives as long as the loop
        self._count = hosts
        self.nodes = self._nodes()
        configuration = ProviderConfiguration(kind or ProviderKind.REPLICATED, REPLICATION, hosts)
        logs = Logs(Version(1), {}, configuration)
        self.table.values[LOGS_KEY] = VersionedValue(Version(1), encode_logs(logs))

    def _nodes(self) -> NodesConfiguration:
        nodes = {
            node_id(number): Node(
                name=self.name(number),
                current_generation=GenerationalNodeId(node_id(number), 1),
                address=self.address(number),
                roles=frozenset((Role.LOG_SERVER, Role.WORKER)),
                storage_state=StorageState.READ_WRITE,
            )
            for number in range(1, self._count + 1)
        }
        return NodesConfiguration(Version(1), CLUSTER, nodes, cluster_fingerprint=7)

    def name(self, number: int) -> str:
        return f"node-{number}"

    def address(self, number: int) -> str:
        return f"http://node-{number}:5122/"

    def volume(self, node: PlainNodeId) -> SimVolume:
        if (name := self.name(node)) not in self._media:
            self._media[name] = SimVolume(name, self.loop.streams.stream(f"disk-{node}"))
        return self._media[name]

    def is_alive(self, node: GenerationalNodeId) -> bool:
        host = self.hosts.get(node.id)
        return host is not None and host.me == node and host.process.alive

    async def start(self) -> None:
        for number in range(1, self._count + 1):
            await self.boot(number)

    async def boot(
        self, number: int, generation: int = 1, mode: StartMode = StartMode.WHOLE
    ) -> Host:
        """Start a host for the first time or again."""
        host = self.hosts[number] = Host(self, number, generation, mode)
        await host.run(host.start())
        return host

    async def restart(
        self,
        number: int,
        state: StorageState | None = None,
        mode: StartMode = StartMode.WHOLE,
    ) -> Host:
        """Start the next generation of a killed host. The other hosts learn its generation and
        state at once.
        """
        old = self.hosts[number]
        self.kill(number)
        self.learn()
        generation = old.me.generation + 1
        member = self.nodes.node(old.id)
        assert member is not None
        born = GenerationalNodeId(old.id, generation)
        self.nodes = self.nodes.updated(
            Node(member.name, born, member.address, member.roles, state or member.storage_state),
            None,
        )
        self.write(self.nodes)
        host = await self.boot(number, generation, mode)
        self.learn()
        return host

    def write(self, nodes: NodesConfiguration) -> None:
        """Store another nodes configuration."""
        self.nodes = nodes
        blob = encode_nodes_configuration(nodes)
        self.table.values[NODES_CONFIGURATION_KEY] = VersionedValue(nodes.version, blob)

    def change(self, numbers: list[int], **fields: Any) -> None:
        """Change the entries of these nodes. All hosts learn it at once."""
        for number in numbers:
            self.write(self.nodes.updated(replace(self.nodes.node(number), **fields), None))
        self.learn()

    def learn(self) -> None:
        """Give the stored nodes configuration to all living hosts."""
        stored = self.table.values.get(NODES_CONFIGURATION_KEY)
        if stored is not None:
            self.nodes = decode_nodes_configuration(stored.data)
        for host in self.hosts.values():
            if host.process.alive:
                host.cache.install(MetadataKind.NODES_CONFIGURATION, self.nodes)

    def kill(self, number: int, death: CrashKind = CrashKind.KILLED) -> None:
        self.loop.kill(self.hosts[number].process, death)

    def params(self, sequencer: int = 1, segment: int = 0) -> ReplicatedParams:
        """A loglet over all hosts."""
        return ReplicatedParams(
            loglet_id(LOG, SegmentIndex(segment)),
            self.hosts[sequencer].me,
            REPLICATION,
            tuple(node_id(number) for number in range(1, self._count + 1)),
        )


async def appended(loglet: Loglet, what: RecordBatch) -> AppendResult:
    """Append and wait for the answer; for tests that stay below the window."""
    ended: asyncio.Future[AppendResult] = asyncio.get_running_loop().create_future()
    assert loglet.append(what, ended.set_result), "the window is full"
    return await ended


async def started(loop: SimLoop, hosts: int = 3) -> World:
    world = World(loop, hosts=hosts)
    await world.start()
    return world


Story = Callable[[World], Awaitable[None]]


def tell(
    story: Story,
    seeds: range = range(3),
    *,
    hosts: int = 3,
    kind: ProviderKind = ProviderKind.REPLICATED,
) -> None:
    """Run a story in a new world, once per seed."""
    for seed in seeds:

        async def main(loop: SimLoop) -> None:
            world = World(loop, hosts=hosts, kind=kind)
            await world.start()
            await story(world)

        simulate(seed, main)

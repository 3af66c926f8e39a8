"""The worlds of a client: a cluster seen from outside, by a peer that is no node.

    this process ─▶ any node: what are the chains? ─▶ the node of a log's sequencer: Append

Each append is a request of its own, and none is retried. The logs are the benchmark's own, with
their sequencers spread over the nodes. They are trimmed at the end, and stay as empty logs.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from random import Random

import msgspec

from benchmarks.append.bifrost_log import BifrostLog
from benchmarks.append.cluster import BENCHMARK_LOG, READY_WITHIN_S
from benchmarks.append.cluster_files import CLUSTER_NAME
from benchmarks.append.load import Submit
from benchmarks.append.world import WorldFailed
from benchmarks.calls.local_nodes import LocalNodes
from restate_node.bifrost.appender import OnCommitted
from restate_node.bifrost.chain_writer import ChainWriter
from restate_node.bifrost.errors import AppendFailed, LogUnavailable
from restate_node.bifrost.log import Bifrost
from restate_node.bifrost.replicated.provider import ReplicatedProvider
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.metadata.client import MetadataClient
from restate_node.fabric.fabric import Fabric
from restate_node.protocol.log.chain import AddLog, ExtendLog, next_index
from restate_node.protocol.log.sequencer import SequencerOptions
from restate_node.runtime.real.clock import RealClock
from restate_node.runtime.real.sockets.data_plane import DataPlane
from restate_node.runtime.real.sockets.tls import ClientTls
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.tools.ctl.client.tls_tunnel import client_context
from restate_node.tools.ctl.settings import Credentials
from restate_node.types.backoff import Backoff
from restate_node.types.cluster.metadata import GetMetadata, MetadataKind, MetadataObject
from restate_node.types.ids import LogId, loglet_id
from restate_node.types.log.chains import ReplicatedParams, ReplicatedSegment, Segment
from restate_node.types.log.offsets import Lsn, to_lsn
from restate_node.types.log.records import RecordBatch, pack
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.fabric import Ping, Pong, RpcFailure
from restate_node.types.messages.log import Append, AppendReply, AppendStatus
from restate_node.types.nodes import Node, StorageState
from restate_node.types.options.metadata_client import MetadataClientOptions

APPEND_TIMEOUT_S = 10.0
ATTEMPTS_MAX = 100
SEAL_RETRIES_MAX = 10
PAUSE_S = 0.1
_KINDS = (MetadataKind.NODES_CONFIGURATION, MetadataKind.LOGS, MetadataKind.PARTITION_TABLE)
_SEALED_BY = {"source": "append benchmark"}


class RemoteWorld:
    """Implements `world.World`."""

    directory = None

    def __init__(
        self, address: str, cluster_name: str, log: LogId, replication: int, access: Credentials
    ) -> None:
        """`log` is the first of the logs."""
        self.description = f"running cluster, from outside, log {log}"
        self.process_ids: list[int] = []
        self._address = address
        self._first = log
        self._replication = replication
        self._logs: dict[LogId, BifrostLog] = {}
        self._servers: list[Node] = []
        self._tasks = TaskCenter()
        self._cache = cache = MetadataCache(cluster_name)
        clock, rng, context = RealClock(), Random(os.urandom(16)), client_context(access)
        tls = ClientTls(lambda: context, address.startswith("https:"), lambda _: True)
        self._fabric = fabric = Fabric(DataPlane(tls=tls), cache, self._tasks, rng, access.secret)
        options = MetadataClientOptions(addresses=(address,))
        client = MetadataClient(fabric, cache, (address,), options, clock, rng, rng.getrandbits(63))
        self._chains = ChainWriter(cache, client)
        self._tasks.spawn(TaskKind.BIFROST, "chain writer", self._chains.run())
        loglets = ReplicatedProvider(
            cache, fabric, clock, rng, lambda _: True, SequencerOptions(), 0
        )
        self._bifrost = Bifrost(cache, self._chains, loglets, clock, rng, Backoff(PAUSE_S, 1.0))

    async def log_servers(self) -> list[Node]:
        """Learn the cluster's metadata, and return the nodes that take records."""
        for kind in _KINDS:
            answer = await self._fabric.call(self._address, GetMetadata(kind, 1), MetadataObject)
            if not answer.blob:  # The cluster is not provisioned yet.
                return []
            self._cache.install_blob(kind, answer.blob)
        servers = self._cache.nodes.value.log_servers()
        return [node for node in servers if node.storage_state is StorageState.READ_WRITE]

    async def logs(self, count: int) -> list[BifrostLog]:
        servers, ids = await self.log_servers(), [LogId(self._first + n) for n in range(count)]
        for partition in self._cache.partition_table.value.partitions.values():
            if partition.log_id in ids:
                raise WorldFailed(f"log {partition.log_id} is that of a partition: leave out --log")
        if not (alive := [node for node in servers if await self._answers(node)]):
            raise WorldFailed(
                "no log server answers at its advertised address: see restatectl status"
            )
        self._servers = alive
        if len(alive) < self._replication:
            self._replication = len(alive)
            self.description += f", replication lowered to {len(alive)}"
        await asyncio.gather(*(self._open(log, alive) for log in ids))
        return [self._logs[log] for log in ids]

    async def trim(self) -> None:
        """Delete all records of the logs that this world has used.

        A sealed log keeps its last segment, unless that is empty. No leader would move it off a
        node that retires.
        """
        if self._logs:
            await self._chains.refresh()
        for log in self._logs.values():
            await self._add_segment(log.id, self._servers)
            await log.trim(self._tail(log.id).base_lsn)
            await self._seal(log.id)

    async def close(self) -> None:
        await self._tasks.stop(timeout_s=2.0)
        self._fabric.close("the benchmark is over")

    async def _seal(self, log: LogId) -> Lsn:
        """Retry as a leader does: the first answers about the tail may not know of the seal."""
        for _ in range(SEAL_RETRIES_MAX):
            with suppress(LogUnavailable):
                return await self._bifrost.seal(log, None, _SEALED_BY)
            await asyncio.sleep(PAUSE_S)
        return await self._bifrost.seal(log, None, _SEALED_BY)

    async def _answers(self, node: Node) -> bool:
        with suppress(RpcFailure):
            await self._fabric.call(node.current_generation, Ping(), Pong)
            return True
        return False

    async def _open(self, log: LogId, servers: list[Node]) -> None:
        if log not in self._logs:
            await self._add_segment(log, servers)
        for _ in range(ATTEMPTS_MAX):  # The sequencer's node has to learn of the segment first.
            self._logs[log] = BifrostLog(self._bifrost, log, self._submit_to(log))
            answer = asyncio.Queue[object]()
            self._logs[log].submit(pack([b"hello"]), answer.put_nowait)
            if not isinstance(await answer.get(), AppendFailed):
                return
            await asyncio.sleep(PAUSE_S)
            await self._chains.refresh()
        raise WorldFailed(f"log {log} cannot be appended to: see the log of its sequencer")

    async def _add_segment(self, log: LogId, servers: list[Node]) -> None:
        """Each run has its own: the sequencer of an earlier run may have ended."""
        chain = self._cache.logs.value.chain(log)
        params = ReplicatedParams(
            loglet_id(log, next_index(chain)),
            servers[(log - self._first) % len(servers)].current_generation,
            ReplicationProperty.of_nodes(self._replication),
            tuple(server.id for server in servers),
        )
        if chain is None:
            await self._chains.edit(AddLog(log, params))
        else:
            base = await self._seal(log)
            await self._chains.edit(ExtendLog(log, self._tail(log).index, base, params))

    def _tail(self, log: LogId) -> Segment:
        return self._cache.logs.value.chains[log].tail

    def _submit_to(self, log: LogId) -> Submit:
        if not isinstance(segment := self._tail(log), ReplicatedSegment):
            raise WorldFailed(f"log {log} has no open segment: append to another")
        loglet, sequencer = segment.params.loglet_id, segment.params.sequencer

        def submit(batch: RecordBatch, on_committed: OnCommitted) -> None:
            def answered(reply: msgspec.Struct | RpcFailure) -> None:
                if isinstance(reply, AppendReply) and reply.status is AppendStatus.OK:
                    on_committed(to_lsn(segment.base_lsn, reply.first_offset))
                else:
                    on_committed(AppendFailed(str(reply), maybe_written=True))

            request = Append(log, segment.index, loglet, batch.count, batch.body)
            self._fabric.submit(sequencer, request, answered, timeout_s=APPEND_TIMEOUT_S)

        return submit


@asynccontextmanager
async def remote_world(
    address: str, cluster_name: str, log: LogId, replication: int, access: Credentials
) -> AsyncIterator[RemoteWorld]:
    """A running cluster. Its logs are trimmed also after a failure, and after Ctrl-C."""
    world = RemoteWorld(address, cluster_name, log, replication, access)
    try:
        yield world
    finally:
        try:
            await world.trim()
        finally:
            await world.close()


@asynccontextmanager
async def client_world(
    directory: Path, replication: int, partitions: int
) -> AsyncIterator[RemoteWorld]:
    """Three nodes in processes of their own, for as long as the context lasts."""
    nodes = LocalNodes(directory, 3, partitions, replication=replication)
    address = nodes.places[0].address
    world = RemoteWorld(address, CLUSTER_NAME, BENCHMARK_LOG, replication, Credentials())
    nodes.start()
    try:
        world.description = f"3 nodes and a client, {replication} durable copies"
        world.process_ids = nodes.process_ids
        await asyncio.wait_for(_until_formed(world, nodes), READY_WITHIN_S)
        yield world
    finally:
        await world.close()
        await nodes.stop()


async def _until_formed(world: RemoteWorld, nodes: LocalNodes) -> None:
    while True:
        nodes.check_lives()
        with suppress(RpcFailure):
            if len(await world.log_servers()) == len(nodes.places):
                return
        await asyncio.sleep(PAUSE_S)

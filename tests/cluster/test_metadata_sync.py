"""Metadata spreads: from the peer that announced it, else from the store; and ends a replaced node.

Two hosts of the simulator; the store is a dictionary that can be taken away.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.metadata.sync import MetadataSync, NodeSupersededError
from restate_node.fabric.fabric import Fabric
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.task_center import TaskCenter
from restate_node.types.cluster.metadata import MetadataKind, MetadataVersions
from restate_node.types.ids import GenerationalNodeId, LogId, PlainNodeId, SegmentIndex, Version
from restate_node.types.log.chains import Chain, InMemorySegment, Logs
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.fabric import Peer
from restate_node.types.nodes import TOMBSTONE, Node, NodesConfiguration, Tombstone
from restate_node.wire.logs import decode_logs, encode_logs
from restate_node.wire.metadata_keys import LOGS_KEY, NODES_CONFIGURATION_KEY
from restate_node.wire.nodes import encode_nodes_configuration
from restate_node.wire.storage_codec import decode_version
from tests.worlds import SimWorld

N1, N2 = PlainNodeId(1), PlainNodeId(2)
ROUND_S = 5.0


def configuration(version: int, one: Node | Tombstone | None = None) -> NodesConfiguration:
    nodes = {number: member(number) for number in (N1, N2)}
    return NodesConfiguration(
        Version(version), "c", {**nodes, N1: one or nodes[N1]}, cluster_fingerprint=7
    )


def member(number: PlainNodeId, generation: int = 1) -> Node:
    generational = GenerationalNodeId(number, generation)
    return Node(f"node-{number}", generational, address(number), frozenset())


def address(number: PlainNodeId) -> str:
    return f"http://node-{number}:5122/"


class SyncWorld(SimWorld):
    def __init__(self, loop: SimLoop) -> None:
        super().__init__(loop)
        self.store: dict[str, bytes] | None = {}
        self.reads = 0
        self.timeout_s = 0
        self.caches: list[MetadataCache] = []
        self.refreshes: list[Callable[[], Awaitable[None]]] = []
        self.syncs: list[asyncio.Task[None]] = []
        for number in (N1, N2):
            self.start(number)

    def start(self, number: PlainNodeId) -> None:
        cache = MetadataCache("c")
        cache.joined_as(GenerationalNodeId(number, 1))
        cache.install(MetadataKind.NODES_CONFIGURATION, configuration(1))
        process = self.loop.boot(f"node-{number}")
        transport = self.network.transport(process, address(number))
        fabric = Fabric(transport, cache, TaskCenter(), self.loop.streams.stream("fabric"))
        sync = MetadataSync(cache, fabric, self.read, ROUND_S, read_version=self.read_version)
        self.caches.append(cache)
        self.refreshes.append(sync.refresh)
        self.syncs.append(self.loop.spawn(process, sync.run()))

    async def read(self, key: str) -> bytes | None:
        self.reads += 1
        await asyncio.sleep(0.001)
        if self.store is None:
            raise ConnectionError("away")
        return self.store.get(key)

    async def read_version(self, key: str) -> int | None:
        if self.store is None:
            await asyncio.sleep(self.timeout_s)
            raise ConnectionError("away")
        return decode_version(self.store[key]) if key in self.store else None


tell = SyncWorld.tell
PEER_2 = Peer(GenerationalNodeId(N2, 1), address(N2))


@pytest.mark.parametrize("store_is_away", [False, True])
def test_an_announcement_is_fetched_from_its_peer(store_is_away: bool) -> None:
    """Goal: without waiting for a round and without the store."""

    async def story(world: SyncWorld) -> None:
        one, two = world.caches
        if store_is_away:
            world.store = None
        two.install(MetadataKind.LOGS, Logs(Version(4)))
        one.observed(PEER_2, MetadataVersions(logs=4))
        await asyncio.sleep(0.5)
        assert one.logs.value.version == 4
        assert not one.newer.value and world.reads == 0

    tell(story)


def logs(version: int, *loglets: int) -> Logs:
    """One log for each loglet."""
    segments = (InMemorySegment(Lsn(1), SegmentIndex(0), loglet) for loglet in loglets)
    return Logs(Version(version), {LogId(n): Chain((one,)) for n, one in enumerate(segments)})


NEWER_FIELD = encode_logs(logs(4, 10, 21))[:-1] + b',"of_a_newer_release":1}'


@pytest.mark.parametrize(
    "newest",
    [
        pytest.param(encode_logs(logs(4, 10, 21, 30)), id="one changed and one added"),
        pytest.param(encode_logs(logs(4, 11, 20)), id="a change that the peer never saw is undone"),
        pytest.param(encode_logs(logs(4, 10)), id="one removed"),
        pytest.param(NEWER_FIELD, id="an unknown field"),
    ],
)
def test_changed_chains_give_the_very_bytes_of_the_peer(newest: bytes) -> None:
    """Goal: changes never make nodes disagree. How: the peer skips the version of the other."""

    async def story(world: SyncWorld) -> None:
        one, two = world.caches
        world.store = None
        two.install(MetadataKind.LOGS, logs(2, 11, 20))
        one.install(MetadataKind.LOGS, logs(3, 10, 20))
        two.install_blob(MetadataKind.LOGS, newest)
        one.observed(PEER_2, MetadataVersions(logs=4))
        await asyncio.sleep(0.5)
        assert one.blob(MetadataKind.LOGS) == newest
        assert one.logs.value == two.logs.value

    tell(story)


def test_the_change_of_one_chain_concerns_no_other() -> None:
    """Goal: it alone is sent, and it alone wakes its readers."""
    cache = MetadataCache("c")
    cache.install(MetadataKind.LOGS, logs(1, 10, 20, 30))
    watches = [cache.chains.watch(LogId(log)) for log in range(3)]
    cache.install(MetadataKind.LOGS, logs(2, 11, 20, 30))
    cache.install(MetadataKind.LOGS, logs(5, 11, 20, 31))
    assert [watch.revision for watch in watches] == [1, 0, 1]
    sent = [list(decode_logs(cache.chains.since(known)).chains) for known in (1, 2, 4, 5)]
    assert sent == [[0, 2], [2], [2], []]


def test_the_store_helps_when_the_peer_does_not() -> None:
    """Goal: the peer that announced it has died; the store has it, later."""

    async def story(world: SyncWorld) -> None:
        one = world.caches[0]
        world.store = None
        one.observed(Peer(GenerationalNodeId(PlainNodeId(9), 1), "x"), MetadataVersions(logs=4))
        await asyncio.sleep(1)
        world.store = {LOGS_KEY: encode_logs(Logs(Version(4)))}
        await asyncio.sleep(1)
        assert one.logs.value.version == 4

    tell(story)


def test_another_peer_helps_when_the_first_and_the_store_do_not() -> None:
    """Goal: a node learns the new address of the store's leader, which announces it first."""

    async def story(world: SyncWorld) -> None:
        one, two = world.caches
        world.store = None
        two.install(MetadataKind.NODES_CONFIGURATION, configuration(2))
        for peer in (Peer(GenerationalNodeId(PlainNodeId(9), 1), "x"), PEER_2):
            one.observed(peer, two.versions())
        await asyncio.sleep(1)
        assert one.nodes.value.version == 2

    tell(story)


def test_a_silent_store_delays_an_announcement_by_one_timeout() -> None:
    """Goal: a round ends at its first failure. How: the announcement arrives when it has begun."""

    async def story(world: SyncWorld) -> None:
        one, two = world.caches
        world.store, world.timeout_s = None, 4
        await asyncio.sleep(ROUND_S + 0.5)
        two.install(MetadataKind.LOGS, Logs(Version(4)))
        one.observed(PEER_2, MetadataVersions(logs=4))
        await asyncio.sleep(world.timeout_s)
        assert one.logs.value.version == 4

    tell(story)


def test_a_version_that_never_was_costs_little() -> None:
    """Goal: a false announcement is asked for once and then forgotten. A later, true one counts."""

    async def story(world: SyncWorld) -> None:
        one, two = world.caches
        world.store = {LOGS_KEY: encode_logs(Logs(Version(3)))}
        one.observed(PEER_2, MetadataVersions(logs=4_000_000_000))
        await asyncio.sleep(ROUND_S * 0.8)
        assert one.logs.value.version == 3
        assert world.reads <= 2
        two.install(MetadataKind.LOGS, Logs(Version(5)))
        one.observed(PEER_2, MetadataVersions(logs=5))
        await asyncio.sleep(0.5)
        assert one.logs.value.version == 5

    tell(story)


def test_an_idle_node_asks_now_and_then() -> None:
    """Goal: polling finds versions that no frame announced. Garbage in the store is harmless."""

    async def story(world: SyncWorld) -> None:
        world.store = {LOGS_KEY: b"garbage"}
        await asyncio.sleep(ROUND_S + 1)
        world.store = {LOGS_KEY: encode_logs(Logs(Version(2)))}
        await asyncio.sleep(ROUND_S + 1)
        assert [cache.logs.value.version for cache in world.caches] == [2, 2]
        assert not any(sync.done() for sync in world.syncs)
        world.store[NODES_CONFIGURATION_KEY] = encode_nodes_configuration(configuration(1))
        world.reads = 0
        await asyncio.sleep(3 * ROUND_S)
        assert world.reads == 0, "an object that the node has is not read again"

    tell(story)


@pytest.mark.parametrize(
    ("one", "reason"),
    [(TOMBSTONE, "removed"), (member(N1, generation=2), "another process runs as N1")],
)
def test_a_process_that_was_replaced_ends(one: Node | Tombstone, reason: str) -> None:
    """Goal: removal or a newer generation ends the old process with a reason. The other runs on."""

    async def story(world: SyncWorld) -> None:
        blob = encode_nodes_configuration(configuration(2, one))
        world.store = {NODES_CONFIGURATION_KEY: blob}
        await asyncio.sleep(ROUND_S + 1)
        with pytest.raises(NodeSupersededError, match=reason):
            await world.syncs[0]
        assert not world.syncs[1].done()

    tell(story)


def test_a_refresh_waits_for_no_round() -> None:
    """Goal: a node that starts has the stored objects at once. How: no peer announces them."""

    async def story(world: SyncWorld) -> None:
        world.store = {LOGS_KEY: encode_logs(Logs(Version(2)))}
        await world.refreshes[0]()
        assert world.caches[0].logs.value.version == 2

    tell(story)

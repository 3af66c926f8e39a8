"""The metadata client against servers that follow a script, over a simulated network."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable

import pytest

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.metadata.client import (
    AllServersRejected,
    MetadataClient,
    MetadataRejected,
    MetadataUnavailable,
    NotProvisioned,
    PreconditionNotMet,
)
from restate_node.cluster.metadata.failover import CandidateServers
from restate_node.fabric.fabric import Fabric
from restate_node.runtime.simulated.hosts import SimClock
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.task_center import TaskCenter
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.cluster.metadata_kv import (
    Delete,
    DoesNotExist,
    Done,
    MatchesVersion,
    Outcome,
    PreconditionFailed,
    Put,
    Rejected,
    RequestId,
    VersionedValue,
)
from restate_node.types.ids import GenerationalNodeId, PlainNodeId, Version
from restate_node.types.messages.metadata import (
    Answer,
    Executed,
    KvReply,
    KvRequest,
    LeaderHint,
    NotLeaderReply,
    NotProvisionedReply,
    NotVoter,
    Operation,
    ReadValue,
    TryAgain,
    ValueFound,
    VersionFound,
)
from restate_node.types.nodes import Node, NodesConfiguration, Role
from restate_node.types.options.metadata_client import MetadataClientOptions
from restate_node.types.options.retry import RetryOptions
from restate_node.wire.storage_codec import encode_shape
from tests.worlds import SimWorld

VALUE = VersionedValue(Version(3), encode_shape({"version": 3}))

Script = Callable[[Operation], Answer]


def address(host: str) -> str:
    return f"http://{host}:5122/"


def leader_is(host: str, node: int) -> NotLeaderReply:
    return NotLeaderReply(LeaderHint(PlainNodeId(node), address(host)))


class World(SimWorld):
    """Scripted servers, what they were asked, and one client."""

    def __init__(self, loop: SimLoop) -> None:
        super().__init__(loop)
        self.asked: list[tuple[str, Operation]] = []

    def _fabric(self, host: str, cluster: str, fingerprint: int) -> tuple[Fabric, MetadataCache]:
        incarnation = self.loop.boot(host)
        cache = MetadataCache(cluster)
        if fingerprint:
            cache.bind_fingerprint(fingerprint)
        transport = self.network.transport(incarnation, address(host))
        rng = self.loop.streams.stream(host)
        return Fabric(transport, cache, TaskCenter(), rng), cache

    def serve(self, host: str, script: Script, fingerprint: int = 1) -> None:
        fabric, _ = self._fabric(host, "test", fingerprint)

        async def answer(_: object, request: KvRequest) -> KvReply:
            self.asked.append((host, request.operation))
            return KvReply(script(request.operation))

        fabric.router.serve(KvRequest, answer)

    def client(
        self, *hosts: str, fingerprint: int = 1, options: MetadataClientOptions | None = None
    ) -> MetadataClient:
        fabric, cache = self._fabric("client", "test", fingerprint)
        return MetadataClient(
            fabric,
            cache,
            tuple(address(host) for host in hosts),
            options or MetadataClientOptions(),
            SimClock(self.loop),
            random.Random(1),
            77,
        )


def run(test: Callable[[World], Awaitable[None]]) -> None:
    World.tell(test, [1])


def test_follows_hints_and_remembers_the_leader() -> None:
    """Goal: one detour, once. How: the only address known leads to a follower that names the
    leader; the second request goes to the leader directly.
    """

    async def test(world: World) -> None:
        world.serve("s1", lambda _: leader_is("s2", 2))
        world.serve("s2", lambda _: ValueFound(VALUE))
        client = world.client("s1")
        assert await client.get("k") == VALUE
        assert await client.get("k") == VALUE
        assert [host for host, _ in world.asked] == ["s1", "s2", "s2"]

    run(test)


def test_hints_that_go_round_end_in_an_error() -> None:
    """Goal: two servers that name each other do not trap a request. How: they do; the error
    comes within the time and names both.
    """

    async def test(world: World) -> None:
        world.serve("s1", lambda _: leader_is("s2", 2))
        world.serve("s2", lambda _: NotVoter(LeaderHint(PlainNodeId(1), address("s1"))))
        client = world.client("s1")
        with pytest.raises(MetadataUnavailable) as raised:
            await client.get("k")
        assert world.loop.time() < 6
        assert "[http://s1:5122/] is not the leader" in str(raised.value)
        assert "Not being part of the metadata store cluster." in str(raised.value)
        assert not raised.value.maybe_executed

    run(test)


def test_another_cluster_is_refused_at_once_with_the_reason() -> None:
    """Goal: an operator sees that the address belongs to another cluster. How: fingerprints
    differ; the client raises the handshake's message, without a wait.
    """

    async def test(world: World) -> None:
        world.serve("s1", lambda _: ValueFound(VALUE), fingerprint=2)
        client = world.client("s1", fingerprint=1)
        with pytest.raises(AllServersRejected) as raised:
            await client.get("k")
        assert world.loop.time() < 1
        assert "cluster fingerprint mismatch" in str(raised.value)
        assert "a different cluster" in str(raised.value)
        assert "[http://s1:5122/]" in str(raised.value)
        assert world.asked == []

    run(test)


def test_a_retried_write_keeps_its_request_id() -> None:
    """Goal: the store can tell a repetition. How: the first server fails halfway, the second
    one executes; both saw the same request, and the next write has another number.
    """

    async def test(world: World) -> None:
        world.serve("s1", lambda _: TryAgain("this server lost the leadership", True))
        world.serve("s2", lambda _: Executed(Done()))
        client = world.client("s1", "s2")
        await client.put("k", VALUE, DoesNotExist())
        (first, one), (second, other) = world.asked
        assert (first, second) == ("s1", "s2") and one == other
        await client.put("k", VALUE, DoesNotExist())
        assert isinstance(one, Put) and one.request == RequestId(77, 1)
        last = world.asked[-1][1]
        assert isinstance(last, Put) and last.request == RequestId(77, 2)

    run(test)


@pytest.mark.parametrize(
    ("script", "maybe"), [(TryAgain("busy", False), False), (TryAgain("lost", True), True)]
)
def test_an_unfinished_write_tells_if_it_may_have_happened(script: Answer, maybe: bool) -> None:
    """Goal: honesty about unknown outcomes. How: the only server never finishes."""

    async def test(world: World) -> None:
        world.serve("s1", lambda _: script)
        client = world.client("s1")
        with pytest.raises(MetadataUnavailable) as raised:
            await client.put("k", VALUE, DoesNotExist())
        assert raised.value.maybe_executed is maybe
        assert world.loop.time() < 6

    run(test)


def test_a_silent_server_does_not_use_up_the_time() -> None:
    """Goal: one server that swallows packets costs a second. How: the first address is cut
    off; the second one answers; the next request does not even try the first.
    """

    async def test(world: World) -> None:
        world.serve("s1", lambda _: ValueFound(VALUE))
        world.serve("s2", lambda _: ValueFound(VALUE))
        client = world.client("s1", "s2")
        world.network.cut("client", "s1")
        assert await world.loop.spawn(world.loop.boot("w"), client.get("k")) == VALUE
        waited = world.loop.time()
        assert waited < 2.5
        assert await client.get("k") == VALUE
        assert world.loop.time() - waited < 0.1

    run(test)


def test_waiting_for_provisioning_has_an_error_of_its_own() -> None:
    """Goal: booting nodes tell "not yet" from "broken". How: one server waits, one is down."""

    async def test(world: World) -> None:
        world.serve("s1", lambda _: NotProvisionedReply())
        client = world.client("s1", "nowhere")
        with pytest.raises(NotProvisioned, match="has not been provisioned yet"):
            await client.get("k")

    run(test)


def test_a_member_without_a_leader_proves_that_there_is_a_cluster() -> None:
    """Goal: no node founds a second cluster while the first has no leader. How: one server waits
    to be provisioned, another one is a node that knows no leader.
    """

    async def test(world: World) -> None:
        world.serve("s1", lambda _: NotProvisionedReply())
        world.serve("s2", lambda _: NotLeaderReply(None))
        with pytest.raises(MetadataUnavailable) as raised:
            await world.client("s1", "s2").get("k")
        assert not isinstance(raised.value, NotProvisioned)

    run(test)


def test_without_addresses_the_error_says_what_to_set() -> None:
    """Goal: a useful error for an empty list. How: no addresses, an empty cache."""

    async def test(world: World) -> None:
        with pytest.raises(MetadataUnavailable, match=r"set metadata-client\.addresses"):
            await world.client().get("k")

    run(test)


@pytest.mark.parametrize(
    ("outcome", "error", "text"),
    [
        (
            PreconditionFailed("key-value pair already exists", Version(1)),
            PreconditionNotMet,
            "[http://s1:5122/] key-value pair already exists",
        ),
        (Rejected("too large"), MetadataRejected, "[http://s1:5122/] too large"),
    ],
)
def test_refused_writes_name_the_server(
    outcome: Outcome, error: type[Exception], text: str
) -> None:
    """Goal: the texts that tools print. How: each refusal of the store, as exception."""

    async def test(world: World) -> None:
        world.serve("s1", lambda _: Executed(outcome))
        with pytest.raises(error) as raised:
            await world.client("s1").put("k", VALUE, DoesNotExist())
        assert str(raised.value) == text

    run(test)


def test_update_edits_again_after_a_rival() -> None:
    """Goal: read, edit, write. How: the first write meets a newer version; the second read
    shows it; the edit sees both, and "leave it" writes nothing.
    """
    stored = [VersionedValue(Version(n), encode_shape({"version": n})) for n in range(1, 5)]
    seen: list[bytes | None] = []

    async def test(world: World) -> None:
        reads = iter([stored[0], stored[1], stored[2]])

        def script(operation: Operation) -> Answer:
            if isinstance(operation, ReadValue):
                return ValueFound(next(reads))
            assert isinstance(operation, Put)
            if operation.precondition == MatchesVersion(Version(1)):
                return Executed(PreconditionFailed("v2 is there", Version(2)))
            return Executed(Done())

        def edit(blob: bytes | None) -> bytes | None:
            seen.append(blob)
            return stored[3].data

        world.serve("s1", script)
        client = world.client("s1")
        assert await client.update("k", edit) == stored[3].data
        assert seen == [stored[0].data, stored[1].data]
        assert await client.update("k", lambda _: None) == stored[2].data

    run(test)


def test_get_version_of_nothing() -> None:
    """Goal: no value, no version. How: the server has none."""

    async def test(world: World) -> None:
        world.serve("s1", lambda _: VersionFound(None))
        assert await world.client("s1").get_version("k") is None

    run(test)


def test_a_delete_has_its_precondition() -> None:
    """Goal: a delete reaches the store, and can fail there. How: the key has a newer version."""

    def script(operation: Operation) -> Answer:
        assert isinstance(operation, Delete) and operation.precondition == MatchesVersion(1)
        return Executed(PreconditionFailed("v2 is there", Version(2)))

    async def test(world: World) -> None:
        world.serve("s1", script)
        with pytest.raises(PreconditionNotMet):
            await world.client("s1").delete("k", MatchesVersion(Version(1)))

    run(test)


def test_an_update_that_always_loses_ends_in_time() -> None:
    """Goal: it pauses between attempts, and then says why it failed. How: each write is late."""

    def script(operation: Operation) -> Answer:
        lost = Executed(PreconditionFailed("a rival was faster", Version(9)))
        return ValueFound(None) if isinstance(operation, ReadValue) else lost

    async def test(world: World) -> None:
        world.serve("s1", script)
        with pytest.raises(MetadataUnavailable, match="other clients keep changing"):
            await world.client("s1").update("k", lambda _: VALUE.data, timeout_s=1)
        assert world.loop.time() <= 1 and len(world.asked) < 50

    run(test)


def test_retries_follow_the_backoff_policy() -> None:
    """Goal: a busy server gets few requests, with pauses. How: three attempts are allowed."""
    policy = RetryOptions(initial_interval_ms=500, factor=1.0, attempts_max=3)

    async def test(world: World) -> None:
        world.serve("s1", lambda _: TryAgain("busy", False))
        client = world.client("s1", options=MetadataClientOptions(backoff_policy=policy))
        with pytest.raises(MetadataUnavailable):
            await client.get("k")
        assert len(world.asked) == 3 and world.loop.time() > 0.5

    run(test)


def test_no_server_is_asked_after_the_timeout() -> None:
    """Goal: a write is not sent when its caller gives up. How: the first server takes all time."""

    async def test(world: World) -> None:
        for host in ("s1", "s2"):
            world.serve(host, lambda _: Executed(Done()))
        client = world.client("s1", "s2")
        world.network.cut("client", "s1")
        with pytest.raises(MetadataUnavailable) as raised:
            await client.put("k", VALUE, DoesNotExist(), timeout_s=0.5)
        await asyncio.sleep(1)
        assert world.asked == [] and address("s2") not in str(raised.value)

    run(test)


def test_a_known_node_is_asked_by_its_id() -> None:
    """Goal: an old address does not hide it, and one without the role is left out. How: the cache
    knows a metadata server and a worker.
    """
    server, worker = (
        Node(host, GenerationalNodeId(PlainNodeId(number), 1), address(host), frozenset({role}))
        for number, host, role in ((1, "s1", Role.METADATA_SERVER), (2, "w", Role.WORKER))
    )
    cache = MetadataCache("test")
    nodes = NodesConfiguration(Version(1), "test", {server.id: server, worker.id: worker})
    cache.install(MetadataKind.NODES_CONFIGURATION, nodes)
    candidates = CandidateServers(cache, (worker.address, server.address))
    assert list(candidates.all()) == [server.id]
    assert candidates.follow(LeaderHint(server.id, address("former"))) == server.id

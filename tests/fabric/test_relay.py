"""Calls from node 1 to node 2 through node 3, while the direct link is cut."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from restate_node.fabric import relay
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.types.cluster.cluster_secret import ClusterSecret
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.ids import LogletId, PlainNodeId
from restate_node.types.messages.fabric import Peer, RpcCode, RpcFailure
from restate_node.types.messages.log import GetLogletInfo, LogletInfo
from tests.fabric.fabric_world import FabricHost, FabricWorld, address, members, node, tell
from tests.fabric.test_cluster_secret import INFO, SECRET
from tests.waiting import until

TWO, THREE = PlainNodeId(2), PlainNodeId(3)
UNANSWERED = 999


class Triangle:
    def __init__(self, world: FabricWorld) -> None:
        self.world = world
        self.one, self.two = world.one, world.two
        self.three = FabricHost(world.network, world.loop, 3)
        self.served: list[tuple[Peer, int]] = []
        self.two.fabric.router.on(GetLogletInfo, self.serve)
        world.network.cut("node-1", "node-2")
        self.one.fabric.reroute({TWO: THREE})

    def serve(self, peer: Peer, request: GetLogletInfo, reply) -> None:
        self.served.append((peer, request.loglet))
        if request.loglet != UNANSWERED:
            reply(INFO)

    def call(self, number: int = 1, target=TWO) -> asyncio.Future[LogletInfo]:
        request = GetLogletInfo(LogletId(number))
        return asyncio.ensure_future(self.one.fabric.call(target, request, LogletInfo))


async def failure_of(call: Awaitable[object]) -> RpcFailure:
    with pytest.raises(RpcFailure) as caught:
        await call
    return caught.value


def in_triangle(story: Callable[[Triangle], Awaitable[None]]) -> Callable[[], None]:
    return lambda: tell(lambda world: story(Triangle(world)))


@in_triangle
async def test_calls_keep_their_order_and_their_sender(nodes: Triangle) -> None:
    """Goal: the target sees one ordinary connection. How: many calls at once."""
    answered = asyncio.Queue()
    for number in range(200):
        nodes.one.fabric.submit(TWO, GetLogletInfo(LogletId(number)), answered.put_nowait)
    assert [await answered.get() for _ in range(200)] == [INFO] * 200
    assert [(peer.node, n) for peer, n in nodes.served] == [(node(1), n) for n in range(200)]


@in_triangle
async def test_both_ends_check_generations(nodes: Triangle) -> None:
    """Goal: the third node vouches for no one. How: another generation of each end."""
    assert (await failure_of(nodes.call(target=node(2, 5)))).code is RpcCode.UNKNOWN_NODE
    nodes.one.cache.install(MetadataKind.NODES_CONFIGURATION, members(2, newest=2))
    nodes.one.fabric.hang_up(TWO, "a new handshake")
    assert (await failure_of(nodes.call())).code is RpcCode.REFUSED
    assert nodes.served == []


@pytest.mark.parametrize(
    ("stranger", "code"), [(None, None), ("two", RpcCode.REFUSED), ("three", RpcCode.UNREACHABLE)]
)
def test_all_three_need_the_secret(stranger: str | None, code: RpcCode | None) -> None:
    """Goal: each handshake proves it. How: one node has another secret."""

    async def story(nodes: Triangle) -> None:
        for name in ("one", "two", "three"):
            other = ClusterSecret("another secret, as long")
            getattr(nodes, name).with_secret(other if name == stranger else SECRET)
        nodes.two.fabric.router.on(GetLogletInfo, nodes.serve)
        nodes.one.fabric.reroute({TWO: THREE})
        if code is None:
            assert await nodes.call() == INFO
        else:
            failure = await failure_of(nodes.call())
            assert failure.code is code and "cluster-secret" in failure.message

    in_triangle(story)()


@pytest.mark.parametrize("end", ["two", "three", "route"])
def test_a_pending_call_may_have_been_executed(end: str) -> None:
    """Goal: it fails at once, and says so. How: end the relay in each way."""

    async def story(nodes: Triangle) -> None:
        pending = nodes.call(UNANSWERED)
        await asyncio.sleep(1)
        assert len(nodes.served) == 1
        if end == "route":
            nodes.one.fabric.reroute({})
        else:
            nodes.world.loop.kill(getattr(nodes, end).process, CrashKind.KILLED)
        assert (await failure_of(pending)).code is RpcCode.CONNECTION_LOST
        assert not (await failure_of(nodes.call())).maybe_executed
        await until(lambda: nodes.world.network.connection_count == 0, 0.5)

    in_triangle(story)()


@in_triangle
async def test_a_call_that_waits_for_the_direct_link_takes_the_detour(nodes: Triangle) -> None:
    """Goal: it does not wait for the timeout. How: reroute while the link connects."""
    nodes.one.fabric.reroute({})
    waiting = nodes.call()
    await asyncio.sleep(0.5)
    nodes.one.fabric.reroute({TWO: THREE})
    assert await asyncio.wait_for(waiting, 0.5) == INFO
    assert len(nodes.served) == 1


@in_triangle
async def test_only_the_direct_link_counts_as_answering(nodes: Triangle) -> None:
    """Goal: a detour does not hide the state of the link. How: probe before and after repair."""
    fabric = nodes.one.fabric
    fabric.probe(TWO)
    await nodes.call()
    await asyncio.sleep(5)
    assert TWO not in fabric.take_answered()
    nodes.world.network.heal()
    fabric.probe(TWO)
    await asyncio.sleep(1)
    assert TWO in fabric.take_answered()
    assert TWO not in fabric.take_answered()


@in_triangle
async def test_a_late_answer_counts_only_for_a_probe(nodes: Triangle) -> None:
    """Goal: a long poll does not hide that a node cannot send. How: look between request and
    answer.
    """
    fabric = nodes.one.fabric
    nodes.world.network.heal()
    fabric.reroute({})
    for ask, counts in [(nodes.call, False), (lambda: fabric.probe(TWO), True)]:
        ask()
        await asyncio.sleep(1)
        ask()
        await asyncio.sleep(0.000_01)
        assert TWO in fabric.take_answered()
        await asyncio.sleep(1)
        assert (TWO in fabric.take_answered()) is counts


@pytest.mark.parametrize("is_member", [True, False])
def test_a_node_that_starts_seeks_a_relay_to_members_only(is_member: bool) -> None:
    """Goal: it needs no gossip, and a relay leads nowhere else. How: call by address."""

    async def story(nodes: Triangle) -> None:
        number = 2 if is_member else 4
        if not is_member:
            FabricHost(nodes.world.network, nodes.world.loop, 4).fabric.router.on(
                GetLogletInfo, nodes.serve
            )
            nodes.world.network.cut("node-1", "node-4")
        nodes.one.fabric.seek_detours()
        nodes.one.fabric.probe(THREE)
        await asyncio.wait([calling := nodes.call(target=address(number))])
        assert (calling.exception() is None) is is_member is bool(nodes.served)

    in_triangle(story)()


@pytest.mark.parametrize("limit", ["RELAYS_MAX", "UNSENT_BYTES_MAX"])
def test_relays_are_bounded(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: above a limit, the third node keeps nothing. How: limits that allow nothing."""
    monkeypatch.setattr(relay, limit, -1)

    async def story(nodes: Triangle) -> None:
        assert (await failure_of(nodes.call())).code is RpcCode.UNREACHABLE
        await asyncio.sleep(1)
        assert nodes.world.network.connection_count == 0

    in_triangle(story)()

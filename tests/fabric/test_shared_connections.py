"""Calls from node 1 to node 2, while open connections work and new ones fail."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from restate_node.runtime.ports import CertificateRefused, Swimlane
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.links import FirewallRule, LinkOptions
from restate_node.types.ids import LogletId
from restate_node.types.messages.fabric import ConnectCause, RpcCode
from restate_node.types.messages.log import GetLogletInfo
from tests.fabric.fabric_world import tell
from tests.fabric.test_cluster_secret import INFO
from tests.fabric.test_relay import TWO, UNANSWERED, Triangle, failure_of
from tests.waiting import until


def with_one_connection(story: Callable[[Triangle], Awaitable[None]]) -> Callable[[], None]:
    """Only the lane of the large probes is open, and certificates have expired."""

    async def begin(nodes: Triangle) -> None:
        nodes.world.network.heal()
        nodes.one.fabric.reroute({})
        nodes.one.fabric.probe_large(TWO)
        await until(lambda: TWO in nodes.one.fabric.take_answered_large())
        assert nodes.world.network.connection_count == 1
        nodes.world.network.connect_error = CertificateRefused("expired")
        await story(nodes)

    return lambda: tell(lambda world: begin(Triangle(world)))


@with_one_connection
async def test_a_lane_that_cannot_open_shares_a_connection(nodes: Triangle) -> None:
    """Goal: calls succeed in order, and the cause is known. How: a lane's first calls."""
    answered = asyncio.Queue()
    for number in range(50):
        nodes.one.fabric.submit(TWO, GetLogletInfo(LogletId(number)), answered.put_nowait)
    assert [await answered.get() for _ in range(50)] == [INFO] * 50
    assert [number for _, number in nodes.served] == list(range(50))
    assert nodes.one.fabric.connect_failures()[TWO].cause is ConnectCause.CERTIFICATE
    assert nodes.world.network.connection_count == 1


@with_one_connection
async def test_a_lane_shares_after_a_timeout_too(nodes: Triangle) -> None:
    """Goal: a stateful firewall delays one call only. How: it drops new connections."""
    nodes.world.network.block("node-1", "node-2", FirewallRule.DROP_NEW)
    assert await nodes.call() == INFO
    assert await asyncio.wait_for(nodes.call(), 0.1) == INFO


@with_one_connection
async def test_an_idle_lane_gets_its_own_connection_later(nodes: Triangle) -> None:
    """Goal: sharing ends, and no call can overtake one that succeeds. How: heal during a call."""
    pending = nodes.call(UNANSWERED)
    await until(lambda: nodes.served)
    nodes.world.network.heal()
    assert (await failure_of(pending)).code is RpcCode.CONNECTION_LOST
    assert nodes.world.network.connection_count == 2
    assert not nodes.one.fabric.connect_failures()
    assert await nodes.call() == INFO


@with_one_connection
async def test_late_probes_count_on_a_shared_connection(nodes: Triangle) -> None:
    """Goal: the link is judged by the connection that it has. How: a round trip of 1.8 s."""
    fabric = nodes.one.fabric
    nodes.world.network.shape("node-1", "node-2", LinkOptions(0.9, 0, 0.9))
    fabric.take_answered()
    fabric.probe(TWO)
    await until(lambda: TWO in fabric.take_answered())
    assert TWO not in fabric.take_answered_large()


@with_one_connection
async def test_probes_do_not_wait_for_a_new_connection(nodes: Triangle) -> None:
    """Goal: the link does not break meanwhile. How: the attempt to connect gets no answer."""
    fabric = nodes.one.fabric
    nodes.world.network.block("node-1", "node-2", FirewallRule.DROP_NEW)
    fabric.take_answered()
    fabric.probe(TWO)
    fabric.probe(TWO)
    await until(lambda: TWO in fabric.take_answered(), 0.5)


@with_one_connection
async def test_a_node_that_counted_as_dead_is_called_on_the_spare(nodes: Triangle) -> None:
    """Goal: calls fail without effect until it answers, and then work. How: hang up, and probe."""
    fabric = nodes.one.fabric
    pending = nodes.call(UNANSWERED)
    await until(lambda: nodes.served)
    fabric.hang_up(TWO, "it counts as dead")
    assert (await failure_of(pending)).code is RpcCode.CONNECTION_LOST
    assert not (await failure_of(nodes.call())).maybe_executed
    fabric.probe_large(TWO)
    await until(lambda: TWO in fabric.take_answered_large())
    await asyncio.sleep(1)
    assert await nodes.call() == INFO


@with_one_connection
async def test_a_new_connection_replaces_the_spare(nodes: Triangle) -> None:
    """Goal: no connection to a vanished machine stays in use. How: the next call connects."""
    nodes.one.fabric.hang_up(TWO, "it counts as dead")
    nodes.world.network.heal()
    assert await nodes.call() == INFO
    await asyncio.sleep(1)
    assert all(
        nodes.one.fabric.is_connected(TWO, one) for one in (Swimlane.GENERAL, Swimlane.GOSSIP)
    )
    assert nodes.world.network.connection_count == 2


@with_one_connection
async def test_calls_that_must_fail_fast_share_nothing(nodes: Triangle) -> None:
    """Goal: they fail, and the last connection stays. How: fail fast, and then no longer."""
    assert await nodes.call() == INFO
    nodes.one.fabric.fail_fast({TWO})
    assert (await failure_of(nodes.call())).code is RpcCode.UNREACHABLE
    nodes.one.fabric.fail_fast(set())
    assert await nodes.call() == INFO


@pytest.mark.parametrize("kind", CrashKind)
def test_the_shared_connection_can_end(kind: CrashKind) -> None:
    """Goal: the lane then fails like any other. How: the peer's process or machine dies."""

    async def story(nodes: Triangle) -> None:
        assert await nodes.call() == INFO
        nodes.world.loop.kill(nodes.two.process, kind)
        await until(lambda: not nodes.one.fabric.is_connected(TWO, Swimlane.GENERAL))
        assert (await failure_of(nodes.call())).code is RpcCode.UNREACHABLE

    with_one_connection(story)()

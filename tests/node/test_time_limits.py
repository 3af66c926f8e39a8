"""Options that limit how long a node waits: each one counts."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from restate_node.runtime.task_center import TaskKind
from tests.node.node_world import NodeWorld, run
from tests.waiting import until


def test_a_node_without_a_cluster_gives_up() -> None:
    """Goal: `initialization-timeout` ends a wait without end. How: a node whose peer is down."""

    async def scenario(world: NodeWorld) -> None:
        started = world.loop.time()
        world.start("node-2", initialization_timeout_ms=7000)
        await until(lambda: "node-2" in world.causes)
        assert "initialization-timeout" in str(world.causes["node-2"].error)
        assert 7 <= world.loop.time() - started < 8

    run(scenario)


@pytest.mark.parametrize("error", [None, OSError("a failure")])
def test_a_node_leads_until_its_requests_have_ended(error: Exception | None) -> None:
    """Goal: open calls keep their leader, unless the node has failed. How: a port that needs two
    seconds to stop, and then looks whether its node still counts as alive.
    """

    async def scenario(world: NodeWorld) -> None:
        world.start("node-1")
        await world.ready("node-1")
        await until(lambda: world.leads("node-1") > 0)
        node, was_alive = world.nodes["node-1"], []

        async def port() -> None:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(3600)
            await asyncio.sleep(2)
            was_alive.append(node.cache.me in node.parts.membership.alive.value)

        node.tasks.spawn(TaskKind.INGRESS, "port", port())
        await asyncio.sleep(1)
        node.tasks.request_shutdown("a test", error)
        await until(lambda: "node-1" in world.causes)
        assert was_alive == [error is None]

    run(scenario)


def test_a_stop_abandons_what_does_not_end() -> None:
    """Goal: `shutdown-timeout` limits a stop. How: a task that ignores its cancellation."""

    async def stubborn() -> None:
        while True:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(3600)

    async def scenario(world: NodeWorld) -> None:
        world.start("node-1", shutdown_timeout_ms=9000)
        await world.ready("node-1")
        node = world.nodes["node-1"]
        node.tasks.spawn(TaskKind.INGRESS, "stubborn", stubborn())
        await asyncio.sleep(1)
        asked_at = world.loop.time()
        node.tasks.request_shutdown("a test")
        await until(lambda: "node-1" in world.causes)
        assert 9 <= world.loop.time() - asked_at < 12

    run(scenario)

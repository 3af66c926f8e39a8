"""A cluster on hold runs no handler and fires no timer, and loses nothing by that."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import restate

from restate_node import testing
from restate_node.wire.metadata_keys import NODES_CONFIGURATION_KEY
from restate_node.wire.nodes import decode_nodes_configuration, encode_nodes_configuration
from tests.waiting import until


async def set_hold(cluster: testing.Cluster, since_ms: int | None) -> None:
    def edit(blob: bytes | None) -> bytes:
        return encode_nodes_configuration(decode_nodes_configuration(blob or b"").held(since_ms))

    await cluster._ask(lambda node: node.client.update(NODES_CONFIGURATION_KEY, edit))
    nodes = [machine.node for machine in cluster._machines.ready]
    await until(lambda: all(node.cache.is_held.value == bool(since_ms) for node in nodes))


def test_a_hold_stops_everything_and_a_release_continues_it() -> None:
    """Goal: running attempts end, and new calls and timers wait, also under a new leader.
    How: hold while a handler runs, restart its leader, and count the steps.
    """
    steps: list[str] = []
    service = restate.VirtualObject("Job")

    @service.handler()
    async def work(ctx: restate.ObjectContext, count: int) -> int:
        async def step(number: int) -> None:
            await asyncio.sleep(0.5)
            steps.append(f"{ctx.key()}{number}")

        for number in range(count):
            await ctx.run_typed("step", step, number=number)
        return count

    async def scenario() -> None:
        async with testing.cluster(restate.app([service]), nodes=3) as cluster:
            running = await cluster.send("Job/a/work", 20)
            await until(lambda: steps)
            await set_hold(cluster, 1)
            await asyncio.sleep(1)  # The server cannot stop a step that has begun.
            before = list(steps)
            new = await cluster.send("Job/b/work", 1)
            delayed = await cluster.send("Job/c/work", 1, delay=timedelta(seconds=1))
            await cluster.stop(leader := cluster.leader("a"))
            await cluster.start(leader)
            await asyncio.sleep(3)
            statuses = [(await call.status()).status for call in (running, new, delayed)]
            assert (steps, statuses) == (before, ["ready", "ready", "scheduled"])
            await set_hold(cluster, None)
            assert [await call.attach() for call in (running, new, delayed)] == [20, 1, 1]
            assert steps.count("a0") == 1

    testing.run(scenario)

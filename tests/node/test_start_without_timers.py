"""A single node waits for no timer between its start and the result of its first call.

Disk, network and service take no virtual time here. So time passes only if the node waits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from math import inf

import pytest
import restate

from restate_node.node.node import Node
from restate_node.node.serving.ingress_api import ingress_api
from restate_node.protocol.formation import LISTEN_S
from restate_node.roles.admin.discovery import DeploymentAddress
from restate_node.roles.admin.registry import Registration, SchemaRegistry
from restate_node.roles.worker.replica.partition_store import STORE_OPTIONS, store_path
from restate_node.runtime.asgi import Message
from restate_node.runtime.asgi_calls import request_scope
from restate_node.runtime.simulated.links import LinkOptions
from restate_node.runtime.simulated.loop import LoopOptions, SimLoop, simulate
from restate_node.runtime.simulated.services import SimServiceOptions
from restate_node.runtime.simulated.volume import DiskOptions
from restate_node.runtime.waiters import wait_at_most
from restate_node.testing.asgi import AsgiService
from restate_node.types.ids import PartitionId
from restate_node.types.messages.invocations import ReadRows, Rows
from tests.node.node_world import NodeWorld
from tests.waiting import until

NAME = "node-1"
URI = "http://shop"
service = restate.Service("Shop")
cart = restate.VirtualObject("Cart")


@service.handler()
async def order(ctx: restate.Context) -> None:
    await ctx.run_typed("step", asyncio.sleep, delay=0)


@cart.handler()
async def add(ctx: restate.ObjectContext) -> None:
    ctx.set("items", 1)


def instant_world(loop: SimLoop, services: Sequence[object] = (service, cart)) -> NodeWorld:
    world = NodeWorld(loop)
    world.volume(NAME).options = DiskOptions(sync_seconds_max=0, sync_seconds_min=0)
    world.network.links.default = LinkOptions(0, 0, bytes_per_second=inf)
    world.services.options = SimServiceOptions(0, 0)
    life = loop.boot("shop")
    life.keeps_order = True
    world.services.serve(URI, AsgiService(restate.app(services), loop, life, None, None))
    return world


async def started(world: NodeWorld, partitions: int) -> Node:
    world.start(NAME, default_num_partitions=partitions)
    while not world.nodes:  # noqa: ASYNC110 (`until` would let time pass)
        await asyncio.sleep(0)
    return world.nodes[NAME]


async def first_call(node: Node, path: str) -> None:
    await node.ready.until(bool)
    if not node.cache.schema.value.version:
        rng = node.ports.stream()
        registry = SchemaRegistry(node.cache, node.client, node.workers, node.clock, rng)
        await registry.register(Registration(address=DeploymentAddress(URI, False, {})))
    request = asyncio.Queue[Message]()
    response = asyncio.Queue[Message]()
    request.put_nowait({"type": "http.request", "body": b""})
    await ingress_api(node)(request_scope("POST", path, ()), request.get, response.put)
    assert response.get_nowait()["status"] == 200


@pytest.mark.medium
@pytest.mark.parametrize(
    ("seed", "partitions", "path"),
    [(1, 1, "/Shop/order"), (2, 4, "/Shop/order"), (3, 4, "/Cart/a/add"), (4, 24, "/Cart/a/add")],
)
def test_no_time_passes_until_the_first_result(seed: int, partitions: int, path: str) -> None:
    """Goal: no election timeout, poll or backoff delays a start. How: the first start, one after
    a stop, and one after a kill. Only a new node waits, for the call of a cluster.
    """

    async def scenario(loop: SimLoop) -> None:
        world = instant_world(loop)

        async def start_s() -> float:
            began_s = loop.time()
            await world.run(NAME, first_call(await started(world, partitions), path))
            return loop.time() - began_s

        waited_s = {"first": await start_s()}
        world.nodes[NAME].tasks.request_shutdown("a test")
        await until(lambda: NAME in world.causes)
        world.kill(NAME)
        waited_s["after a stop"] = await start_s()
        world.kill(NAME)
        waited_s["after a kill"] = await start_s()
        assert waited_s == pytest.approx(dict.fromkeys(waited_s, 0) | {"first": LISTEN_S})

    simulate(seed, scenario, LoopOptions(executor_seconds_max=0))


@pytest.mark.parametrize("is_locked", [False, True])
def test_the_partition_of_a_waiting_call_opens_first(is_locked: bool) -> None:
    """Goal: a call does not wait for all stores, and they do not wait for a partition that stays
    without a leader. How: count the open stores at the result, or keep its store from opening.
    """

    async def scenario(loop: SimLoop) -> None:
        world = instant_world(loop)
        node = await started(world, 24)
        if is_locked:
            node.ports.disk.open_store(store_path(PartitionId(0)), STORE_OPTIONS)
        await node.ready.until(bool)
        request = partial(ReadRows, table="state")
        call = asyncio.ensure_future(world.run(NAME, node.parts.calls.call(0, request, Rows)))
        if not is_locked:
            await call
            assert len(node.partitions.stores()) <= 2
        assert await until(lambda: world.leads(NAME) == 24 - is_locked) < 1
        assert call.cancel() is is_locked

    simulate(1, scenario, LoopOptions(executor_seconds_max=0))


def test_a_client_that_retries_keeps_no_store_closed() -> None:
    """Goal: the other partitions open. How: its own cannot, and it gives up after each 0.3 s."""

    async def scenario(loop: SimLoop) -> None:
        world = instant_world(loop)
        node = await started(world, 24)
        node.ports.disk.open_store(store_path(PartitionId(0)), STORE_OPTIONS)
        await node.ready.until(bool)

        async def retry() -> None:
            while True:
                call = node.parts.calls.call(0, partial(ReadRows, table="state"), Rows)
                await wait_at_most(0.3, call)
                await asyncio.sleep(0.02)

        client = asyncio.ensure_future(world.run(NAME, retry()))
        assert await until(lambda: world.leads(NAME) == 23) < 1
        client.cancel()

    simulate(1, scenario, LoopOptions(executor_seconds_max=0))


def test_no_further_store_opens_until_the_first_result() -> None:
    """Goal: the steps of the first call do not wait for the stores of other partitions. How: count
    the open stores in its handler, and at its result.
    """
    opened: list[int] = []
    census = restate.Service("Census")

    async def scenario(loop: SimLoop) -> None:
        @census.handler()
        async def count(ctx: restate.Context) -> None:
            opened.append(len(node.partitions.stores()))
            await ctx.run_typed("step", asyncio.sleep, delay=0.01)

        world = instant_world(loop, [census])
        node = await started(world, 24)
        await world.run(NAME, first_call(node, "/Census/count"))
        assert opened == [len(node.partitions.stores())] and opened[0] < 24
        assert await until(lambda: world.leads(NAME) == 24) < 1

    simulate(1, scenario, LoopOptions(executor_seconds_max=0))

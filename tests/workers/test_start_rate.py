"""All starts of a node share one bucket, and each pays once. Whole nodes, in virtual time."""

from __future__ import annotations

import asyncio
from itertools import pairwise
from typing import Any
from unittest.mock import patch

import pytest
import restate

from restate_node.types.nodes import Role
from restate_node.types.options.invoker import InvokerOptions
from restate_node.types.options.throttling import ThrottlingOptions
from restate_node.types.options.worker import WorkerOptions
from restate_node.worker_pool.relay import RelayedRequest
from tests.waiting import until
from tests.workers.test_caps import records, send
from tests.workers.worker_world import WorkerProcess, WorkerWorld, run

pytestmark = pytest.mark.medium
WORKERS_NODE = pytest.mark.parametrize(
    "nodes", [1, pytest.param(2, marks=pytest.mark.slow)], ids=["own", "of another node"]
)


class Starts:
    """Calls that node-1 leads, and the times at which their handlers start."""

    def __init__(self, world: WorkerWorld) -> None:
        self.world = world
        self.times: list[float] = []
        self.started = set[str]()

    def app(self, name: str, busy_s: float = 0) -> Any:
        service = restate.Service(name)

        @service.handler()
        async def work(ctx: restate.Context) -> None:
            self.times.append(self.world.loop.time())
            self.started.add(ctx.request().id)
            await ctx.run_typed("step", asyncio.sleep, delay=busy_s)

        return restate.app([service])

    async def open(self, rate: str, nodes: int = 1, capacity: int = 1) -> None:
        throttling = ThrottlingOptions(rate=rate, capacity=capacity)
        invoker = InvokerOptions(invocation_throttling=throttling)
        await self.world.cluster(worker=WorkerOptions(invoker=invoker))
        if nodes == 2:
            await self.world.restart("node-2", roles=(Role.HTTP_INGRESS,))
        self.caller = await self.world.connect(None, "node-1")
        self._workers_node = f"node-{nodes}"

    async def connect(self, name: str, busy_s: float = 0, **options: Any) -> WorkerProcess:
        app = self.app(name, busy_s)
        return await self.world.connect(app, self._workers_node, name=name.lower(), **options)

    async def send(self, name: str, count: int) -> list[str]:
        return [await send(self.caller, f"/{name}/work") for _ in range(count)]

    async def gaps(self, count: int) -> list[float]:
        """The times between the starts, once there are so many."""
        await until(lambda: len(self.times) == count, 200)
        return [later - earlier for earlier, later in pairwise(self.times)]


@WORKERS_NODE
def test_a_backlog_and_other_calls_share_the_rate(nodes: int) -> None:
    """Goal: the sum keeps the rate, and reaches it. How: after a deploy, one service has a backlog,
    a second one new calls, and so has a service over HTTP.
    """

    async def story(world: WorkerWorld) -> None:
        starts = Starts(world)
        await starts.open("1/s", nodes)
        await world.serve_over_http(starts.app("Web"))
        await starts.connect("Mail")
        await (await starts.connect("Shop")).stop()
        await starts.send("Shop", 6)
        await asyncio.sleep(20)
        await starts.connect("Shop", settle_s=0)
        await starts.send("Mail", 4)
        await starts.send("Web", 4)
        gaps = await starts.gaps(14)
        assert 0.9 < min(gaps) <= max(gaps) < 1.1

    run(story)


@pytest.mark.slow
@WORKERS_NODE
def test_calls_that_wait_for_a_busy_worker_pay_once(nodes: int) -> None:
    """Goal: other calls get the rest of the rate. How: a worker with one slot takes a call every
    three seconds, so most of its calls wait for it.
    """

    async def story(world: WorkerWorld) -> None:
        starts = Starts(world)
        await starts.open("1/s", nodes)
        await starts.connect("Slow", 2.5, slots=1)
        await starts.connect("Fast")
        await starts.send("Slow", 6)
        await starts.send("Fast", 24)
        gaps = await starts.gaps(30)
        assert 0.9 < min(gaps) <= max(gaps) < 1.1

    run(story)


@pytest.mark.slow
def test_a_frozen_node_holds_up_only_the_calls_that_have_asked_it() -> None:
    """Goal: the others get the rate. How: both nodes have a worker, and node-2 answers no claim,
    but is not declared dead.
    """

    async def story(world: WorkerWorld) -> None:
        starts = Starts(world)
        await starts.open("30/m", nodes=2)
        await starts.connect("Shop")
        await world.connect(starts.app("Shop", busy_s=3), "node-1", name="shop")
        with patch.object(RelayedRequest, "_report") as unanswered:
            await starts.send("Shop", 10)
            await asyncio.sleep(21)
        assert 0 < unanswered.call_count < 5
        assert len(starts.times) == 10 - unanswered.call_count

    run(story)


@pytest.mark.slow
def test_a_crash_suspect_that_waits_for_a_token_stays_isolated() -> None:
    """Goal: its wait for isolation does not time out at the throttle. How: three calls share two
    crashes, and the next token is due long after that timeout.
    """

    async def story(world: WorkerWorld) -> None:
        starts = Starts(world)
        await starts.open("20/h", capacity=3)
        worker = await starts.connect("Shop", busy_s=10)
        await starts.send("Shop", 3)
        for count in (3, 6):
            await starts.gaps(count)
            await asyncio.sleep(1)
            worker.kill()
            worker = await starts.connect("Shop", busy_s=10)
        await asyncio.sleep(100)
        pool = world.nodes["node-1"].workers
        (uri,) = pool.worker_counts()
        assert pool.waiting_suspects(uri) == 9 - len(starts.times) > 0
        await until(lambda: len(starts.times) == 9, 400)

    run(story)


def test_a_short_wait_for_a_worker_costs_no_second_token() -> None:
    """Goal: an unused token returns to the bucket. How: one call a minute, and a deploy of 5 s."""

    async def story(world: WorkerWorld) -> None:
        starts = Starts(world)
        await starts.open("1/m")
        await (await starts.connect("Shop")).stop()
        await starts.send("Shop", 1)
        await asyncio.sleep(5)
        await starts.connect("Shop")
        assert len(starts.times) == 1

    run(story)


def test_a_short_deploy_causes_no_burst() -> None:
    """Goal: the capacity holds after any wait. How: 20 calls a second, and no worker for 0.6 s."""

    async def story(world: WorkerWorld) -> None:
        starts = Starts(world)
        await starts.open("20/s")
        await (await starts.connect("Shop")).stop()
        await starts.send("Shop", 15)
        await asyncio.sleep(0.6)
        await starts.connect("Shop")
        assert min(await starts.gaps(15)) > 0.025  # A token may be 20 ms early.

    run(story)


def test_a_backlog_that_moves_to_a_service_keeps_the_rate() -> None:
    """Goal: calls that have not paid do so at any destination, and a cancellation stays prompt.
    How: a deployment over HTTP replaces workers that are gone.
    """

    async def story(world: WorkerWorld) -> None:
        starts = Starts(world)
        await starts.open("1/s")
        await (await starts.connect("Shop")).stop()
        sent = await starts.send("Shop", 6)
        await asyncio.sleep(20)
        await world.serve_over_http(starts.app("Shop"))
        await until(lambda: starts.times)
        cancelled = max(set(sent) - starts.started)
        await starts.caller.run(
            starts.caller.node.admin("PATCH", f"/invocations/{cancelled}/cancel")
        )
        await until(lambda: records(world, cancelled)[0].stage.name == "COMPLETED", 0.5)
        assert min(await starts.gaps(5)) > 0.9
        await asyncio.sleep(5)
        assert len(starts.times) == 5

    run(story)

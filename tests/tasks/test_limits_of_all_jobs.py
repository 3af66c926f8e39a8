"""A task's limits and keys hold for each job, whoever has sent it. Whole nodes, in virtual time."""

from __future__ import annotations

import asyncio
import json
from functools import partial
from itertools import pairwise
from unittest.mock import patch

import pytest
import restate

from restate_node import Tasks
from restate_node.client.api.open_nodes import offered
from restate_node.protocol.invocation import run_queue
from restate_node.roles.worker.invoker import slots
from restate_node.roles.worker.invoker.turn_client import WAITING_RUNS_MAX
from restate_node.tasks import JobCancelledError
from tests.tasks.test_deploys import both_forms as both_forms
from tests.tasks.test_deploys import deploy, with_caller
from tests.waiting import until
from tests.workers.test_kept_releases import Shop
from tests.workers.worker_world import NAMES, WorkerWorld, run

pytestmark = pytest.mark.medium


class Bookings:
    """The releases of a task, and when its jobs have run."""

    def __init__(self) -> None:
        self.starts: list[float] = []
        self.running = self.running_max = self.ended = 0

    def release(self, **limits):
        jobs, checkout = Tasks("Jobs"), restate.Service("Checkout")

        @jobs.task(**limits)
        async def book(seconds: float = 1) -> None:
            self.starts.append(asyncio.get_running_loop().time())
            self.running += 1
            self.running_max = max(self.running_max, self.running)
            await asyncio.sleep(seconds)
            self.running -= 1
            self.ended += 1

        @checkout.handler()
        async def buy(ctx: restate.Context, seconds: float) -> None:
            ctx.generic_send("Jobs", "book", json.dumps({"seconds": seconds}).encode())

        @checkout.handler()
        async def buy_once(ctx: restate.Context, key: str) -> None:
            await ctx.generic_call("Jobs", "book", b"{}", idempotency_key=key)

        return restate.app([jobs.service, checkout]), book

    @property
    def shortest_gap_s(self) -> float:
        return min(later - earlier for earlier, later in pairwise(self.starts))


@pytest.mark.parametrize("limits", [{"concurrency": 1}, {"rate": "30/minute"}], ids=list)
@pytest.mark.parametrize("is_http", [False, True], ids=["worker", "HTTP"])
@with_caller
async def test_all_senders_share_the_limit(world, node, limits, is_http):
    """Goal: no job overlaps another. How: `delay`, a handler, HTTP and another scope send some."""
    bookings = Bookings()
    app, book = bookings.release(**limits)
    await (world.serve_over_http(app) if is_http else world.connect(app))
    for number in range(3):
        await node.request("POST", "/Checkout/buy", 1)
        await node.request("POST", "/Jobs/book/send", {})
        await node.request("POST", f"/restate/scope/tenant-{number}/send/Jobs/book", {})
        await book.adelay()
    await until(lambda: bookings.ended == 12, 30)
    assert bookings.running_max == 1
    assert bookings.shortest_gap_s >= (1.9 if "rate" in limits else 1)


@pytest.mark.usefixtures("both_forms")
@with_caller
async def test_a_first_limit_holds_for_the_backlog(world, node):
    """Goal: also for its cancellation, and until the limit goes. How: jobs wait for a deploy."""
    bookings = Bookings()
    (old, book), (new, _) = bookings.release(), bookings.release(rate="10/minute")
    await (await world.connect(old)).stop()
    backlog = [await book.adelay(0) for _ in range(20)]
    worker = await world.connect(new, version="v2", settle_s=14)
    assert len(bookings.starts) == 3
    waiting = [job for job in backlog if await job.astatus() == "waiting"]
    assert "10 per minute" in str(await Shop(world, None).why(waiting[-1].id))
    assert await waiting[-1].acancel()
    with pytest.raises(JobCancelledError):
        await waiting[-1].aresult(1)
    await deploy(world, worker, old, "v3")
    await until(lambda: bookings.ended == 19, 5)


@pytest.mark.parametrize("event", ["none", "restart", "no limit"])
@with_caller
async def test_a_backlog_stays_queued(world, node, event):
    """Goal: few of its jobs have a run, the others still say why and can be cancelled, and each
    runs once. How: 120 sends over HTTP, which lack the scope.
    """
    bookings = Bookings()
    (limited, _), (plain, _) = bookings.release(concurrency=1), bookings.release()
    worker = await world.connect(limited)
    send = partial(node.request, "POST", "/Jobs/book/send", {"seconds": 0.2})
    *_, last = [(await send())["invocationId"] for _ in range(120)]
    runs = world.nodes["node-1"].partitions._context.services.slots.shares
    assert runs.taken <= len(world.nodes["node-1"].partitions.statuses()) * (WAITING_RUNS_MAX + 2)
    assert "Jobs.book" in str(await Shop(world, None).why(last))
    await node.admin("PATCH", f"/invocations/{last}/cancel")
    if event == "restart":
        world.kill("node-1")
        await world.restart("node-1")
    elif event == "no limit":
        await deploy(world, worker, plain, "v2")
    await until(lambda: bookings.ended == 119, 60)
    await asyncio.sleep(5)
    assert len(bookings.starts) == 119 and (bookings.running_max == 1 or event == "no limit")


@pytest.mark.parametrize("workers", ["busy", "gone"])
@with_caller
async def test_a_backlog_for_workers_stays_queued(world, node, workers):
    """Goal: few of its jobs have a run, the others still say why, and each runs once."""
    bookings = Bookings()
    plain, _ = bookings.release()
    worker = await world.connect(plain, slots=1)
    if workers == "gone":
        await worker.stop()
    send = partial(node.request, "POST", "/Jobs/book/send", {"seconds": 1})
    with patch.object(slots, "IDLE_JOBS_MAX", 4), patch.object(run_queue, "IN_MEMORY_MAX", 4):
        *_, last = [(await send())["invocationId"] for _ in range(60)]
        assert world.nodes["node-1"].partitions._context.services.slots.shares.taken <= 5
        assert "a worker of" in str(await Shop(world, None).why(last))
        await node.admin("PATCH", f"/invocations/{last}/cancel")
        await world.connect(plain, version="v2")
        await until(lambda: bookings.ended == 59, 60)
    assert len(bookings.starts) == 59


@with_caller
async def test_a_first_limit_counts_a_running_job(world, node):
    """Goal: the next job waits for it. How: the old worker still runs it after the deploy."""
    bookings = Bookings()
    (old, before), (new, after) = bookings.release(), bookings.release(concurrency=1)
    await world.connect(old)
    await before.adelay(10)
    await world.connect(new, version="v2")
    await (await after.adelay()).aresult(15)
    assert (bookings.ended, bookings.running_max) == (2, 1)


@pytest.mark.usefixtures("both_forms")
@with_caller
async def test_a_key_outlasts_a_change_of_limits(world, node):
    """Goal: it names one job. How: add a limit, remove it, and restart the node."""
    bookings = Bookings()
    (old, plain), (new, limited) = bookings.release(), bookings.release(concurrency=1)
    worker = await world.connect(old)
    first = await plain.using(key="first").adelay(0)
    worker = await deploy(world, worker, new, "v2")
    second = await limited.using(key="second").adelay(0)
    assert (await limited.using(key="first").adelay(0)).id == first.id
    assert (await plain.using(key="second").adelay(0)).id == second.id
    with pytest.raises(restate.HttpError, match=f"{second.id} has this key"):
        await node.request("POST", "/Checkout/buy_once", "second")
    assert (await limited.using(key="second").adelay(0)).id == second.id
    await deploy(world, worker, old, "v3")
    await asyncio.sleep(40)
    world.kill("node-1")
    await world.restart("node-1")
    assert (await plain.using(key="second").adelay(0)).id == second.id
    assert bookings.ended == 2


@pytest.mark.slow_after(3)
@pytest.mark.parametrize("victim", NAMES[:3])
@pytest.mark.parametrize("seed", range(1, 5))
def test_a_lock_outlasts_its_leaders(victim: str, seed: int) -> None:
    """Goal: no job overlaps another, and all end. How: kill each node while jobs without the scope
    run.
    """

    async def story(world: WorkerWorld) -> None:
        await world.cluster(3)
        bookings, caller = Bookings(), await world.connect(None)
        app, book = bookings.release(concurrency=1)
        await world.connect(app)
        await asyncio.sleep(5)
        for number in range(4):
            path = f"/restate/scope/tenant-{number}/send/Jobs/book"
            await caller.run(caller.node.request("POST", path, {"seconds": 8}))
        with offered(caller.link, caller.node, "world"):
            await caller.run(book.adelay(1))
        await asyncio.sleep(seed)
        world.kill(victim)
        await until(lambda: bookings.ended == 5, 70)
        assert (len(bookings.starts), bookings.running_max) == (5, 1)

    run(story, seed)

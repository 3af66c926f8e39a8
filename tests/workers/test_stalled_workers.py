"""A worker whose loop is blocked delays only the attempts that it has begun, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from restate_node.client.steps.stale_attempts import StaleAttemptFilter
from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.runtime.link.connection import PING_FRAME
from restate_node.runtime.link.requests import answer_with
from restate_node.runtime.simulated.loop import simulate
from restate_node.types.workers.link import PING_S, SLOTS
from tests.waiting import until
from tests.workers.shop_app import Steps
from tests.workers.test_connected_workers import work
from tests.workers.test_link_format import frame, linked
from tests.workers.worker_world import WorkerProcess, WorkerWorld, run


@asynccontextmanager
async def blocked(world: WorkerWorld, worker: WorkerProcess) -> AsyncGenerator[None]:
    """Its loop stands still, and its thread sends pings."""
    (pipe,) = worker.link._dialer.pipes.values()

    async def ping() -> None:
        while True:
            await asyncio.sleep(PING_S)
            pipe.write(PING_FRAME)

    world.loop.pause(worker.life)
    pings = asyncio.ensure_future(ping())
    yield
    pings.cancel()
    world.loop.resume(worker.life)


async def stalls(world: WorkerWorld, caller: WorkerProcess) -> tuple[int, list[str]]:
    """How many workers the list shows as stalled, and what `doctor` says of them."""
    workers = (await caller.run(caller.node.admin("GET", "/workers")))["workers"]
    found = judge(await world.run("node-1", world.nodes["node-1"].doctor.collect())).findings
    lines = [line for one in found if one.code == "worker-stalled" for line in one.evidence]
    return sum(one["is_stalled"] for one in workers), lines


@pytest.mark.parametrize("nodes", [1, 2])
def test_an_attempt_that_is_not_begun_goes_to_another_worker(nodes: int) -> None:
    """Goal: it uses no retry, and runs once. How: the only worker blocks while it is idle."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster(nodes)
        steps, caller = Steps(), await world.connect(None, "node-1")
        first = await world.connect(steps.app("first"), f"node-{nodes}", slots=8)
        callers = [await world.connect(None, "node-1") for _ in range(4)]
        async with blocked(world, first):
            calls = [work(one, number) for number, one in enumerate(callers)]
            await asyncio.sleep(3)
            assert (await stalls(world, caller))[0] == 1
            second = await world.connect(steps.app("second"), "node-1")
            async with asyncio.timeout(4):
                assert set(await asyncio.gather(*calls)) == {"second"}
            await asyncio.sleep(3)
            assert (await stalls(world, caller))[0] == 1
        await second.stop()
        assert await work(caller) == "first"
        assert (len(steps.begun), await stalls(world, caller)) == (5, (0, []))

    run(story)


def test_a_worker_is_stalled_without_a_further_attempt() -> None:
    """Goal: list and `doctor` say why, and its own attempt stays. How: it blocks in a step, and
    later reports that it has no slot.
    """

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        steps, caller = Steps(), await world.connect(None)
        worker = await world.connect(steps.app("only"), slots=2)
        call = work(caller, seconds=1)
        await until(lambda: steps.begun)
        async with blocked(world, worker):
            await asyncio.sleep(8)
            assert await stalls(world, caller) == (1, ["worker-2:0 has blocked its loop"])
        assert (await call, len(steps.begun)) == ("only", 1)
        await worker.run(worker.link.ask("POST", SLOTS, body=b"0"))
        count, (line,) = await stalls(world, caller)
        assert count == 1 and "ended attempts hold all its slots" in line

    run(story)


def test_a_short_cut_takes_nothing_back() -> None:
    """Goal: the worker may have begun it. How: no ping arrives for some seconds."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        steps, caller = Steps(), await world.connect(None)
        first = await world.connect(steps.app("first"))
        world.loop.pause(first.life)
        call = work(caller)
        await asyncio.sleep(1)
        await world.connect(steps.app("second"))
        await asyncio.sleep(6)
        assert not steps.begun
        world.loop.resume(first.life)
        await call
        assert len(steps.begun) == 1

    run(story)


@pytest.mark.parametrize(
    ("blocked_s", "is_taken_back", "first_message"),
    [(0, False, "http.request"), (3, False, "http.request"), (3, True, "http.disconnect")],
)
def test_a_late_attempt_waits_for_its_reset(
    blocked_s: int, is_taken_back: bool, first_message: str
) -> None:
    """Goal: only a late attempt waits. How: the reset arrives in a later read than the input."""
    got: list[str] = []

    async def application(_scope: Any, receive: Any, _send: Any) -> None:
        got.append((await receive())["type"])

    async def story(_: object) -> None:
        link, _sent, served = linked()
        late = StaleAttemptFilter(link)
        await asyncio.sleep(blocked_s)
        link.data_received(frame(0, 1, b'["POST", "/x", []]') + frame(1, 1, b"input"))
        guarded = late.guarded(application, served[0])
        answering = asyncio.ensure_future(answer_with(guarded, {}, served[0]))
        await asyncio.sleep(0.1)
        assert bool(got) == (not blocked_s)
        link.data_received(frame(4, 1, b"left") if is_taken_back else b"")
        link.data_received(frame(0, -1, b"[404, []]") + frame(2, -1))
        await answering

    simulate(1, story)
    assert got == [first_message]

"""How far a handler gets on a worker that stops. In virtual time."""

from __future__ import annotations

import asyncio

import pytest
import restate

from restate_node.cluster import destination
from tests.workers.step_lab import in_lab


@pytest.fixture
def protocol(request, monkeypatch):
    """Before version 7, an SDK does not report what its handler waits for."""
    monkeypatch.setattr(destination, "PROTOCOL_VERSION_MAX", request.param)


@pytest.mark.parametrize(
    ("protocol", "last_result"), [(6, "step"), (7, "step"), (7, "awakeable")], indirect=["protocol"]
)
@in_lab
async def test_a_slow_handler_finishes(lab, protocol, last_result):
    """Goal: its call needs no further worker. How: the only worker stops during the first of two
    steps, and the handler is silent before the second one.
    """

    async def handler(ctx):
        await lab.step(ctx, "first", 0.5)
        if last_result == "awakeable":
            name, resolved = ctx.awakeable()
            ctx.resolve_awakeable(name, None)
            await resolved
        await asyncio.sleep(0.8)
        return await lab.step(ctx, "second", 0.5)

    await lab.open(handler, ())
    (worker,) = lab.workers.values()
    call = lab.call()
    await lab.begun()
    await worker.stop()
    assert await asyncio.wait_for(call, 1) == "second"


@pytest.mark.parametrize("protocol", [6, 7], indirect=True)
@in_lab
async def test_a_handler_that_starts_slowly_finishes(lab, protocol):
    """Goal: as between steps. How: the only worker stops before the handler's first step."""

    async def handler(ctx):
        lab.starts["handler"] += 1
        await asyncio.sleep(0.8)
        return await lab.step(ctx, "first", 0.5)

    await lab.open(handler, ())
    (worker,) = lab.workers.values()
    call = lab.call()
    await lab.begun()
    await worker.stop()
    assert await asyncio.wait_for(call, 1) == "first"


@pytest.mark.parametrize(("protocol", "stop_s_max"), [(6, 1.7), (7, 0.7)], indirect=["protocol"])
@in_lab
async def test_a_wait_after_a_step(lab, protocol, stop_s_max):
    """Goal: it delays the stop only if the SDK does not report it, and then by a second. How: an
    awakeable that nobody resolves, after a step of 0.5 s.
    """

    async def handler(ctx):
        await lab.step(ctx, "first", 0.5)
        await ctx.awakeable()[1]

    await lab.open(handler, ())
    (worker,) = lab.workers.values()
    await lab.send()
    await lab.begun()
    await asyncio.wait_for(worker.stop(), stop_s_max)
    assert lab.events == ["first ended"]


async def waits_in_turn(ctx, step, events):
    await step
    for event in events:
        await event


async def gathers(ctx, step, events):
    await restate.gather(step, *events)


async def calls_itself(ctx, step, events):
    await step
    await ctx.generic_call("Job", "run", b"", key=ctx.key())


@pytest.mark.parametrize("protocol", [6, 7], indirect=True)
@pytest.mark.parametrize("waits", [waits_in_turn, gathers, calls_itself])
@in_lab
async def test_notifications_do_not_delay_the_stop(lab, protocol, waits):
    """Goal: a handler is suspended between them. How: it waits after a step of 0.5 s, while an
    awakeable is resolved every 0.3 s.
    """
    events = {}

    async def handler(ctx):
        events.update(ctx.awakeable() for _ in range(20))
        await waits(ctx, lab.step(ctx, "first", 0.5), events.values())

    async def resolve_all():
        for name in events:
            await asyncio.sleep(0.3)
            await lab.caller.node.request("POST", f"/restate/awakeables/{name}/resolve")

    await lab.open(handler, ())
    (worker,) = lab.workers.values()
    await lab.send()
    await lab.begun()
    resolving, began_s = lab.caller.run(resolve_all()), lab.world.loop.time()
    await worker.stop()
    assert lab.world.loop.time() - began_s < 0.9
    await resolving

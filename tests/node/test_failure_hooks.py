"""Whole nodes in virtual time, with the Python SDK: what a hook learns, and what it does not."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Any

import pytest
import restate

from restate_node import testing
from tests.node.test_facts import findings_after

Event = dict[str, Any]
HOOKED = {"on-failure": "Alerts/failed"}
events: list[Event] = []

alerts = restate.VirtualObject("Alerts", metadata=HOOKED)
pager = restate.Service("Pager")
shop = restate.Service(
    "Shop",
    metadata=HOOKED,
    invocation_retry_policy=restate.InvocationRetryPolicy(max_attempts=3, on_max_attempts="pause"),
)
KILLING = restate.InvocationRetryPolicy(max_attempts=2, on_max_attempts="kill")


@alerts.handler()
async def failed(ctx: restate.ObjectContext, event: Event) -> None:
    """Counts its calls in state, which a repeated attempt does not change."""
    number = await ctx.get("count") or 0
    ctx.set("count", number + 1)
    ctx.set(f"{number:04}", event)
    if event["message"] == "loop":
        ctx.service_send(relay, "again")
        raise restate.TerminalError("the hook fails too")


@pager.handler()
async def page(_: restate.Context, event: Event) -> None:
    events.append(event)


async def decline(message: str) -> None:
    raise restate.TerminalError(message, status_code=402)


async def stumble() -> None:
    raise ValueError("no such column")


@shop.handler()
async def pay(ctx: restate.Context, message: str) -> None:
    await ctx.run_typed("reserve", lambda: None)
    try:
        await ctx.run_typed("charge", decline, message=message)
    except restate.TerminalError:
        await ctx.run_typed("release", lambda: None)
        raise


@shop.handler()
async def reject(_: restate.Context) -> None:
    raise restate.TerminalError("bad order", status_code=400)


@shop.handler()
async def give_up(ctx: restate.Context) -> None:
    await ctx.run_typed("ship", stumble, restate.RunOptions(max_attempts=2))


@shop.handler()
async def stall(ctx: restate.Context) -> None:
    await ctx.run_typed("ship", stumble)


@shop.handler(invocation_retry_policy=KILLING)
async def die(ctx: restate.Context) -> None:
    await ctx.run_typed("ship", stumble)


@shop.handler()
async def forward(ctx: restate.Context, handler: str) -> None:
    await ctx.generic_call("Shop", handler, b"")


@shop.handler()
async def forgive(ctx: restate.Context) -> None:
    with pytest.raises(restate.TerminalError):
        await ctx.service_call(reject, None)


@shop.handler()
async def relay(ctx: restate.Context, message: str) -> None:
    ctx.service_send(pay, message)


@shop.handler()
async def wait(ctx: restate.Context, regrets: bool) -> None:
    try:
        await ctx.sleep(timedelta(days=1))
    except restate.TerminalError:
        if regrets:
            await ctx.run_typed("undo", decline, message="cannot undo")
        raise


@shop.handler(metadata={"on-failure": ""})
async def quiet(_: restate.Context) -> None:
    raise restate.TerminalError("no hook")


@shop.handler(metadata={"on-failure": ""})
async def unhooked(ctx: restate.Context, way: str) -> None:
    if way == "deeper":
        await ctx.service_call(unhooked, "fails")
    elif way == "forgives":
        with pytest.raises(restate.TerminalError):
            await ctx.service_call(reject, None)
    else:
        await ctx.service_call(reject, None)


@shop.handler()
async def late(ctx: restate.Context) -> None:
    await ctx.sleep(timedelta(seconds=5))
    raise restate.TerminalError("too late", status_code=410)


@shop.handler()
async def leave(ctx: restate.Context) -> None:
    ctx.service_call(late, None)


@shop.handler(metadata={"on-failure": "Pager/page"})
async def loud(_: restate.Context) -> None:
    raise restate.TerminalError("own hook")


APP = restate.app([alerts, pager, shop])


async def heard(cluster: testing.Cluster) -> list[Event]:
    """The events of the shop, a minute from now."""
    await asyncio.sleep(60)
    state = await cluster.state("Alerts", "Shop")
    return [state[name] for name in sorted(state) if name != "count"]


def events_after(act: Callable[[testing.Cluster], Awaitable[object]]) -> list[Event]:
    async def scenario() -> list[Event]:
        async with testing.cluster(APP) as cluster:
            await act(cluster)
            return await heard(cluster)

    return testing.run(scenario)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("handler", "argument", "expected"),
    [
        ("pay", "declined", [("pay", "failed", 402, "charge", 1)]),
        ("reject", None, [("reject", "failed", 400, None, 1)]),
        ("give_up", None, [("give_up", "failed", 500, "ship", 2)]),
        ("stall", None, [("stall", "paused", 500, "ship", 3)]),
        ("die", None, [("die", "failed", 500, "ship", 2)]),
        ("forward", "reject", [("forward", "failed", 400, "Shop/reject", 1)]),
        ("forward", "stall", [("stall", "paused", 500, "ship", 3)]),
        ("relay", "declined", [("pay", "failed", 402, "charge", 1)]),
        ("pay", "loop", [("pay", "failed", 402, "charge", 1)]),
        ("forgive", None, []),
        ("quiet", None, []),
        ("unhooked", "fails", [("reject", "failed", 400, None, 1)]),
        ("unhooked", "deeper", [("reject", "failed", 400, None, 1)]),
        ("unhooked", "forgives", []),
        ("leave", None, [("late", "failed", 410, None, 1)]),
    ],
)
def test_events(handler: str, argument: str | None, expected: list[tuple[object, ...]]) -> None:
    """Goal: each way to fail or pause sends one event, and each exclusion none. How: table."""
    found = events_after(lambda cluster: cluster.send(f"Shop/{handler}", argument))
    fields = ("status", "code", "step", "attempts")
    assert [(e["target"].removeprefix("Shop/"), *map(e.get, fields)) for e in found] == expected


@pytest.mark.parametrize(
    ("action", "regrets", "steps"),
    [("cancel", False, []), ("kill", False, []), ("pause", False, []), ("cancel", True, ["undo"])],
)
def test_operators_cause_no_event(action: str, regrets: bool, steps: list[str]) -> None:
    """Goal: only a compensation that fails is announced."""

    async def act(cluster: testing.Cluster) -> None:
        sent = await cluster.send("Shop/wait", regrets)
        await asyncio.sleep(5)
        await getattr(sent, action)()

    assert [event["step"] for event in events_after(act)] == steps


def test_the_fields_and_a_second_pause() -> None:
    """Goal: ids and scope are those of the invocation, and each pause is one event."""

    async def scenario() -> None:
        async with testing.cluster(APP) as cluster:
            caller = await cluster.send("Shop/forward", "stall")
            [first] = await heard(cluster)
            assert (first["caller"], first["service"], first["scope"]) == (caller.id, "Shop", None)
            assert "no such column" in first["message"]
            await cluster.invocation(first["id"]).resume()
            assert await heard(cluster) == [first, first]
            events.clear()
            scoped = await cluster.send("Shop/loud", scope="tenant")
            assert len(await heard(cluster)) == 2
            assert [(e["id"], e["scope"], e["caller"]) for e in events] == [
                (scoped.id, "tenant", None)
            ]

    testing.run(scenario)


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("seed", range(2))
def test_exactly_once_although_leaders_die(seed: int) -> None:
    """Goal: no event is lost or doubled. How: each node is killed while calls fail."""

    async def scenario() -> None:
        async with testing.cluster(APP, nodes=3) as cluster:
            sent: list[str] = []
            for node in cluster.nodes:
                calls = await asyncio.gather(*(cluster.send("Shop/pay", "no") for _ in range(8)))
                sent += [call.id for call in calls]
                await asyncio.sleep(0.01 * seed)
                cluster.kill(node)
                await asyncio.sleep(3)
                await cluster.start(node)
            assert sorted(event["id"] for event in await heard(cluster)) == sorted(sent)

    testing.run(scenario, seed=seed)


def test_a_storm_is_summed_up_in_the_log() -> None:
    """Goal: ten lines and one sum, then single lines again. How: 25 failures."""

    async def scenario() -> None:
        async with testing.cluster(APP) as cluster:
            for _ in range(25):
                await cluster.send("Shop/pay", "declined")
            await asyncio.sleep(15)
            last = await cluster.send("Shop/stall")
            await asyncio.sleep(15)
            lines = [line for line in cluster.log if "invocation failed" in line]
            assert len(lines) == 10 and all("step=charge" in line for line in lines)
            [total] = [line for line in cluster.log if "more invocations failed" in line]
            assert "count=15" in total and "service=Shop" in total
            [pause] = [line for line in cluster.log if "invocation paused" in line]
            assert last.id in pause

    testing.run(scenario)


def test_a_removed_handler_keeps_its_hook() -> None:
    """Goal: its delayed call is announced when it is paused. How: a release without it."""

    async def act(cluster: testing.Cluster) -> None:
        await cluster.send("Shop/reject", delay=timedelta(minutes=1))
        smaller = restate.Service("Shop", metadata=HOOKED)
        smaller.handler("other")(reject.__wrapped__)
        await cluster.register(restate.app([alerts, smaller]))
        await asyncio.sleep(2 * 60 * 60)

    assert [(e["target"], e["status"]) for e in events_after(act)] == [("Shop/reject", "paused")]


def test_a_missing_hook() -> None:
    """Goal: it refuses a registration. If it is removed later, it is a finding and no obstacle."""

    async def scenario() -> None:
        async with testing.cluster() as cluster:
            with pytest.raises(
                testing.NotRegistered, match=r"'Alerts/failed' of Shop.*register it"
            ):
                await cluster.register(restate.app([shop]))
            await cluster.register(APP)
            assert await findings_after(1, cluster) == {}
            renamed = restate.VirtualObject("Alerts")
            renamed.handler("broke")(failed.__wrapped__)
            await cluster.register(restate.app([renamed]))
            sent = await cluster.send("Shop/reject")
            assert await heard(cluster) == []
            assert (await sent.status()).status == "completed"
            assert (
                "'Alerts/failed' of Shop"
                in (await findings_after(0, cluster))["hook-unusable"].summary
            )

    testing.run(scenario)

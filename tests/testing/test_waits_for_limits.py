"""How long a handler holds its slot, and how long a further attempt waits, with a real SDK."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from itertools import accumulate

import pytest
import restate as sdk

import restate_node
from restate_node.testing import Cluster, HandlerFailed

pytestmark = pytest.mark.medium

HOUR = timedelta(hours=1)
BACKLOG = 40

model, gateway = sdk.Service("Model"), sdk.Service("Gateway")
tasks = restate_node.Tasks("Jobs")
opened: list[int] = []
"""1 for each request that the provider has begun, and -1 for each that it has ended."""
asked: list[int] = []


@pytest.fixture(autouse=True)
def no_earlier_calls() -> None:
    opened.clear()
    asked.clear()


@gateway.handler()
async def post(ctx: sdk.Context) -> None:
    await ctx.run_typed("request", lambda: None)
    await ctx.sleep(timedelta(seconds=10))


@model.handler()
async def echo(_: sdk.Context, number: int) -> int:
    return number


@model.handler()
async def render(ctx: sdk.Context, wait: str) -> None:
    await ctx.run_typed("submit", lambda: opened.append(1))
    if wait == "call":
        await ctx.service_call(post, None)
    elif wait == "call under another limit key":
        await ctx.scope("model").service_call(post, None, limit_key="other")
    else:
        if wait == "sleep after a send into its scope":
            ctx.scope("model").service_send(echo, 1, limit_key="a")
        await ctx.sleep(HOUR if wait == "long sleep" else timedelta(seconds=10))
    await ctx.run_typed("fetch", lambda: opened.append(-1))


@model.handler()
async def relay(ctx: sdk.Context, count: int) -> int:
    calls = [ctx.scope("model").service_call(nap, number) for number in range(count)]
    return sum([await call for call in calls])


@model.handler()
async def nap(ctx: sdk.Context, number: int) -> int:
    await ctx.sleep(timedelta(seconds=1))
    return number


@model.handler()
async def album(ctx: sdk.Context, depth: int) -> None:
    scope = ctx.scope("model")
    if depth > 1:
        await scope.service_call(album, depth - 1)
    else:
        await sdk.gather(*(scope.service_call(render, "sleep") for _ in range(5)))


@model.handler()
async def busy(ctx: sdk.Context, then: str) -> None:
    """Calls into its own scope, and then waits, or works."""
    await ctx.scope("model").service_call(echo, 1, limit_key="a")
    step = ctx.run_typed("ask", work) if then == "beside a step" else None
    sleep = ctx.sleep(timedelta(seconds=1) if then == "and then works" else HOUR)
    await (sleep if step is None else sdk.gather(step, sleep))
    await asyncio.sleep(HOUR.total_seconds())


async def work() -> None:
    await asyncio.sleep(30)


async def ask(page: int) -> None:
    asked.append(page)
    if page == 0 and asked.count(0) == 1:
        raise RuntimeError("500")


@model.handler()
async def summarize(ctx: sdk.Context, page: int) -> None:
    await ctx.run_typed("ask", ask, page=page)


@tasks.task(rate="60/minute", retries=3, retry_delay_s=2)
async def translate(page: int) -> None:
    await ask(page)


APP = sdk.app([model, gateway, tasks.service])


@pytest.mark.restate(app=APP)
@pytest.mark.parametrize(
    ("wait", "most"),
    [
        ("sleep", 2),
        ("call", 2),
        ("call under another limit key", 2),
        ("sleep after a send into its scope", 2),
        ("long sleep", 6),
    ],
)
async def test_a_limit_holds_until_the_inactivity_timeout(restate: Cluster, wait, most) -> None:
    """Goal: a provider gets no more open requests than the limit, while its handlers wait."""
    await restate.set_rule("model/a", concurrency=2)
    send = restate.send
    calls = [await send("Model/render", wait, scope="model", limit_key="a") for _ in range(6)]
    for call in calls:
        await call.attach()
    assert max(accumulate(opened)) == most


@pytest.mark.restate(app=APP)
@pytest.mark.parametrize(("callers", "callees"), [(10, 1), (1, 5)])
async def test_callers_give_their_slots_to_their_callees(
    restate: Cluster, callers, callees
) -> None:
    """Goal: no caller waits for the inactivity timeout, not even after a replay of its calls."""
    await restate.set_rule("model", concurrency=1)
    before = restate.time.now()
    calls = [await restate.send("Model/relay", callees, scope="model") for _ in range(callers)]
    assert {await call.attach() for call in calls} == {sum(range(callees))}
    assert restate.time.now() - before < timedelta(seconds=2 * callers * callees)


@pytest.mark.restate(app=APP)
@pytest.mark.parametrize(
    ("then", "other_key", "expected"),
    [
        ("only", "a", "suspended"),
        ("only", "b", "running"),
        ("beside a step", "a", "running"),
        ("and then works", "a", "running"),
    ],
)
async def test_only_a_waiting_caller_in_the_way_is_suspended(
    restate: Cluster, then: str, other_key: str, expected: str
) -> None:
    """Goal: neither work, in a step or outside, nor a slot that nobody needs is interrupted."""
    await restate.set_rule("model/*", concurrency=1)
    holder = await restate.send("Model/busy", then, scope="model", limit_key="a")
    await restate.time.advance(3)
    await restate.send("Model/echo", 1, scope="model", limit_key=other_key)
    await restate.time.advance(3)
    assert (await holder.status()).status == expected


@pytest.mark.restate(app=APP)
@pytest.mark.parametrize("depth", [1, 2])
async def test_a_cancelled_caller_does_not_wait_for_its_callees(
    restate: Cluster, depth: int
) -> None:
    """Goal: the callees that hold all slots begin no further step."""
    await restate.set_rule("model", concurrency=2)
    caller = await restate.send("Model/album", depth, scope="model")
    await restate.time.advance(3)
    await caller.cancel()
    await restate.time.advance(120)
    assert opened == [1, 1]
    assert {one.status for one in await restate.invocations()} == {"completed"}


@pytest.mark.restate(app=APP)
@pytest.mark.parametrize("cancels", [False, True])
async def test_one_failure_does_not_wait_for_the_backlog(restate: Cluster, cancels: bool) -> None:
    """Goal: under a rate, the next attempt or the cancellation gets one of the next tokens."""
    await restate.set_rule("model", rate=1, per="minute")
    send = restate.send
    calls = [await send("Model/summarize", page, scope="model") for page in range(BACKLOG)]
    assert asked == [0]
    if cancels:
        await calls[0].cancel()
        with pytest.raises(HandlerFailed):
            await calls[0].attach()
    else:
        await calls[0].attach()
    assert len(asked) <= 3


@pytest.mark.restate(app=APP)
@pytest.mark.parametrize("scope", ["Jobs.translate", None])
async def test_a_failed_job_does_not_wait_for_the_backlog(restate: Cluster, scope) -> None:
    """Goal: the same for the rate of a task, whether or not its jobs have the task's scope."""
    await restate.time.advance(5)
    await restate.send("Jobs/translate", {"page": 0}, scope=scope)
    for page in range(1, BACKLOG):
        await restate.send("Jobs/translate", {"page": page}, scope=scope)
    await restate.time.advance(BACKLOG / 2)
    assert asked.count(0) == 2

"""Calls that need no thread pass the backlog of their handler. In virtual time."""

from __future__ import annotations

import asyncio
import gc
import json
from collections import Counter
from datetime import timedelta

import restate

from restate_node.roles.worker.invoker.attempt import Attempt
from restate_node.types.workers.link import LIMITS, TRIALS
from tests.waiting import until
from tests.workers.step_lab import ONCE, in_lab

PATH = "/invoke/Job/run"


async def set_limits(lab, limits: dict[str, int]) -> None:
    for worker in lab.workers.values():
        await worker.run(worker.link.ask("POST", LIMITS, (), json.dumps(limits).encode()))


@in_lab
async def test_each_waiting_call_gets_one_trial(lab):
    """Goal: from each leader, and without a failure, or a step that ties it to its version.
    How: three nodes share a worker that takes only trials for a while.
    """
    attempts, rendered = Counter(), []

    async def handler(ctx):
        attempts[key := ctx.key()] += 1
        if key.startswith("miss"):
            await lab.step(ctx, key, 0)
            await ctx.run_typed("render", lambda: rendered.append(key))

    await lab.open(handler, ("node-1",), size=3, invocation_retry_policy=ONCE)
    await lab.call("miss")
    await set_limits(lab, {PATH: 0, PATH + TRIALS: 2})
    misses = asyncio.gather(*(lab.call(f"miss{number}") for number in range(12)))
    await until(lambda: len(attempts) == 13)
    await asyncio.wait_for(asyncio.gather(*(lab.call(f"hit{number}") for number in range(12))), 1)
    assert set(attempts.values()) == {1} and rendered == list(lab.starts) == ["miss"]
    await set_limits(lab, {PATH: 1})
    await misses
    assert len(rendered) == len(set(rendered)) == 13


@in_lab
async def test_a_trial_starts_no_timer_and_stores_no_state(lab):
    """Goal: a call does not time out in the backlog. How: the trial's entries would not replay."""
    seen, sent = [], []

    async def handler(ctx):
        if ctx.key() == "sent":
            return sent.append(ctx.request().body)
        seen.append(now := asyncio.get_running_loop().time())
        ctx.set("began", now)
        ctx.generic_send("Job", "run", str(now).encode(), key="sent")
        late = ctx.sleep(timedelta(hours=1), name=str(now))
        return (await restate.select(done=ctx.run_typed("render", lambda: None), late=late))[0]

    await lab.open(handler, ("node-1",), invocation_retry_policy=ONCE)
    await set_limits(lab, {PATH: 0, PATH + TRIALS: 2})
    calling = asyncio.ensure_future(lab.call("key"))
    await asyncio.sleep(5)
    assert len(seen) == 1
    await set_limits(lab, {PATH: 1})
    assert await calling == "done" and len(seen) == 2
    await until(lambda: sent == [str(seen[1]).encode()])


@in_lab
async def test_a_trial_ends_at_a_call(lab):
    """Goal: it ties no backlog to its version. How: the trial's call would not replay."""
    seen, called = [], []

    async def handler(ctx):
        if ctx.key() == "callee":
            return called.append(ctx.request().body)
        seen.append(now := str(asyncio.get_running_loop().time()).encode())
        await ctx.generic_call("Job", "run", now, key="callee")
        return await ctx.run_typed("render", lambda: None)

    await lab.open(handler, ("node-1",), invocation_retry_policy=ONCE)
    await set_limits(lab, {PATH: 0, PATH + TRIALS: 2})
    calling = asyncio.ensure_future(lab.call("key"))
    await asyncio.sleep(5)
    assert len(seen) == 1 and not called
    await set_limits(lab, {PATH: 2})
    await calling
    assert called == seen[1:]


@in_lab
async def test_a_step_beside_the_call_of_a_trial_runs_once(lab):
    """Goal: the trial's end loses no step. How: it begins at several times around that end."""
    called = []

    async def handler(ctx):
        if (key := ctx.key()).startswith("callee"):
            return called.append(key)

        async def step():
            if key not in lab.starts:  # A replay must not wait outside of the journal.
                await asyncio.sleep(float(key))
            await lab.step(ctx, key, 0.5)

        call = ctx.generic_call("Job", "run", b"1", key=f"callee{key}")
        return len(await asyncio.gather(step(), call))

    await lab.open(handler, ("node-1", "node-1"), invocation_retry_policy=ONCE)
    await set_limits(lab, {PATH: 0, PATH + TRIALS: 9})
    keys = ["0", "0.00001", "0.0001", "0.001", "0.01", "0.1"]
    calling = asyncio.gather(*map(lab.call, keys))
    await asyncio.sleep(5)
    await set_limits(lab, {})
    await calling
    assert lab.starts == dict.fromkeys(keys, 1) and len(called) == len(keys)


@in_lab
async def test_an_ended_attempt_needs_no_garbage_collection(lab):
    """Goal: those of a backlog are old, so a cycle would keep them for long. How: count them."""

    async def handler(ctx):
        await ctx.run_typed("render", lambda: None)

    def attempts() -> int:
        return sum(type(one) is Attempt for one in gc.get_objects())

    await lab.open(handler, ("node-1",))
    before = attempts()
    await asyncio.gather(*(lab.call(f"key{number}") for number in range(5)))
    await asyncio.sleep(5)
    assert attempts() <= before

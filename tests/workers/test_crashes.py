"""What the end of a worker costs the calls that it was running. In virtual time."""

from __future__ import annotations

import asyncio

import pytest
import restate
from structlog.testing import capture_logs

from restate_node.protocol.workers.leases import LEASE_S
from restate_node.runtime.simulated.hosts import CrashKind, current_incarnation
from tests.waiting import until
from tests.workers.step_lab import ONCE, in_lab

KEYS = list("abcdef")


async def start_jobs(lab):
    async def handler(ctx):
        return await lab.step(ctx, ctx.key(), 20)

    await lab.open(handler, (), invocation_retry_policy=ONCE)
    calls = asyncio.gather(*map(lab.call, KEYS))
    await lab.begun(len(KEYS))
    await asyncio.sleep(2)
    return calls, lab.workers[lab.worker_of["a"]]


@pytest.mark.parametrize("with_node", [False, True])
@in_lab
async def test_a_first_crash_is_free(lab, with_node):
    """Goal: all jobs begin again side by side, with their only attempt. How: one kill."""
    calls, worker = await start_jobs(lab)
    worker.kill()
    if with_node:
        lab.world.kill("node-1")
        await lab.world.cluster(1)
    await lab.add_worker()
    await until(lambda: set(lab.starts.values()) == {2}, LEASE_S + 2)
    assert await calls == KEYS


@pytest.mark.parametrize("first", ["worker", "node"])
@in_lab
async def test_an_orderly_stop_is_no_crash(lab, first):
    """Goal: no attempt has failed. How: one side begins to stop, and both end during the steps."""
    calls, worker = await start_jobs(lab)
    if first == "worker":
        worker.run(worker.link.leave())
    else:
        lab.world.nodes["node-1"].tasks.request_shutdown("a test")
    await asyncio.sleep(1)
    with capture_logs() as log:
        lab.world.kill("node-1")
        worker.kill()
        await lab.world.cluster(1)
        await lab.add_worker()
        assert await calls == KEYS
    assert "attempt failed" not in {line["event"] for line in log}


@pytest.mark.medium
@pytest.mark.parametrize("with_node", [False, True])
@in_lab
async def test_a_job_that_kills_its_worker_is_isolated(lab, with_node):
    """Goal: its policy ends it, and its neighbours share two crashes, which use none of their
    attempts. How: a supervisor restarts all.
    """
    crashes = []

    async def handler(ctx):
        async def crash() -> None:
            await asyncio.sleep(1.5)
            crashes.append(current_incarnation.get())
            await asyncio.sleep(100)

        if ctx.key() == "poison":
            await ctx.run_typed("crash", crash)
        return await lab.step(ctx, ctx.key(), 3 if with_node else 17)

    policy = restate.InvocationRetryPolicy(max_attempts=2, on_max_attempts="kill")
    await lab.open(handler, (), invocation_retry_policy=policy)
    calls = asyncio.gather(*map(lab.call, ["poison", *"abc"]), return_exceptions=True)
    while not calls.done():
        await asyncio.sleep(0.1)
        if crashes and crashes[-1].alive:
            lab.world.loop.kill(crashes[-1], CrashKind.KILLED)
            if with_node:
                lab.world.kill("node-1")
                await lab.world.cluster(1)
            await lab.add_worker()
    poison, *others = await calls
    assert others == list("abc") and "process has ended" in poison.body
    assert set(lab.starts.values()) == {3} and len(crashes) == 4

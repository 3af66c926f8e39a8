"""What the end of a worker costs the calls that it was running. In virtual time."""

from __future__ import annotations

import asyncio
import time

import pytest
import restate
from structlog.testing import capture_logs

from restate_node.client.host.witness_client import WITNESS
from restate_node.client.steps import admission
from restate_node.protocol.workers.leases import LEASE_S
from restate_node.runtime.simulated.hosts import CrashKind, current_incarnation
from tests.waiting import until
from tests.workers.step_lab import ONCE, in_lab

KEYS = list("abcdef")
TWICE = restate.InvocationRetryPolicy(max_attempts=2, on_max_attempts="kill")


async def start_jobs(lab, policy=ONCE, failures=0):
    async def handler(ctx):
        return await lab.step(ctx, ctx.key(), 20, failures=failures)

    await lab.open(handler, (), invocation_retry_policy=policy)
    calls = asyncio.gather(*map(lab.call, KEYS), return_exceptions=True)
    await lab.begun(len(KEYS))
    await asyncio.sleep(2)
    return calls, lab.workers[lab.worker_of["a"]]


async def replace_worker(lab, worker, with_node: bool) -> None:
    worker.kill()
    if with_node:
        lab.world.kill("node-1")
        await lab.world.cluster(1)
    await lab.add_worker()


@pytest.mark.parametrize("with_node", [False, True])
@in_lab
async def test_a_first_crash_is_free(lab, with_node):
    """Goal: all jobs begin again side by side, with both their attempts. How: a kill, a failure."""
    calls, worker = await start_jobs(lab, TWICE, failures=2)
    await replace_worker(lab, worker, with_node)
    await until(lambda: set(lab.starts.values()) == {2}, LEASE_S + 2)
    assert await calls == KEYS


@pytest.mark.parametrize("with_node", [False, True])
@in_lab
async def test_a_single_attempt_has_no_free_crash(lab, with_node):
    """Goal: no step runs twice. How: one kill."""
    calls, worker = await start_jobs(lab)
    await replace_worker(lab, worker, with_node)
    assert all("process has ended" in error.body for error in await calls)
    assert set(lab.starts.values()) == {1}


async def call_a_cluster(lab):
    """Three nodes, and a worker that prefers the first. The jobs begin at the next `await`."""

    async def handler(ctx):
        return await lab.step(ctx, ctx.key(), 20)

    await lab.open(handler, ("node-1", "node-3"), size=3, invocation_retry_policy=ONCE)
    (worker,) = lab.workers.values()
    return asyncio.gather(*map(lab.call, KEYS), return_exceptions=True), worker


@pytest.mark.medium
@pytest.mark.parametrize("node", ["node-1", "node-2"], ids=["its node", "a leader"])
@in_lab
async def test_a_single_attempt_runs_once_when_a_machine_is_lost(lab, node):
    """Goal: no step runs twice. How: kill the worker together with one of three nodes."""
    calls, worker = await call_a_cluster(lab)
    await lab.begun(len(KEYS))
    await asyncio.sleep(2)
    lab.world.kill(node)
    worker.kill()
    await lab.add_worker("node-3")
    assert all("process has ended" in error.body for error in await calls)
    assert set(lab.starts.values()) == {1}


@pytest.mark.medium
@in_lab
async def test_a_single_attempt_runs_once_when_its_worker_dies_after_a_reconnection(lab):
    """Goal: the same. How: the worker dies before it answers the attempts that join its steps."""
    calls, worker = await call_a_cluster(lab)
    await lab.begun(len(KEYS))
    await asyncio.sleep(2)
    await lab.add_worker("node-3")
    attempts, arrived = worker.link._attempts, []
    accept = attempts.accept
    attempts.accept = lambda link, stream, is_late: (
        arrived.append(stream) if "/invoke/" in stream.head[1] else accept(link, stream, is_late)
    )
    lab.world.kill("node-1")
    await until(lambda: arrived)
    await asyncio.sleep(0.3)
    worker.kill()
    assert all("process has ended" in error.body for error in await calls)
    assert set(lab.starts.values()) == {1}


@pytest.mark.medium
@in_lab
async def test_a_single_attempt_goes_on_while_its_worker_lives(lab, monkeypatch):
    """Goal: the crash of a former holder ends no job. How: one worker dies before it starts the
    jobs, a second one starts them, and then its node dies.
    """
    with monkeypatch.context() as patches:
        patches.setattr(admission, "starts_allowed", lambda *_: 0)
        calls, worker = await call_a_cluster(lab)
        await until(lambda: len(worker.link._attempts.runner.executions) == len(KEYS))
        worker.kill()
    await lab.add_worker("node-2", "node-3")
    await lab.begun(len(KEYS))
    await asyncio.sleep(2)
    lab.world.kill("node-2")
    assert await calls == KEYS and set(lab.starts.values()) == {1}


@in_lab
async def test_a_single_attempt_survives_a_crash_before_its_start(lab, monkeypatch):
    """Goal: a job that has not begun is not lost. How: kill the worker while it holds the jobs."""

    async def handler(ctx):
        return await lab.step(ctx, ctx.key(), 1)

    await lab.open(handler, (), invocation_retry_policy=ONCE)
    (worker,) = lab.workers.values()
    with monkeypatch.context() as patches:
        patches.setattr(admission, "starts_allowed", lambda *_: 0)
        calls = asyncio.gather(*map(lab.call, KEYS))
        await until(lambda: len(worker.link._attempts.runner.executions) == len(KEYS))
    await replace_worker(lab, worker, with_node=False)
    assert await calls == KEYS and set(lab.starts.values()) == {1}


@in_lab
async def test_reboots_end_only_the_single_attempts_that_have_begun(lab, monkeypatch):
    """Goal: also in a step's first second. How: worker and node die twice, with five held jobs."""

    async def handler(ctx):
        return await lab.step(ctx, ctx.key(), 20)

    await lab.open(handler, (), invocation_retry_policy=ONCE)
    first = asyncio.gather(lab.call("first"), return_exceptions=True)
    await lab.begun()
    with monkeypatch.context() as patches:
        patches.setattr(admission, "starts_allowed", lambda *_: 0)
        calls = asyncio.gather(*map(lab.call, KEYS))
        for pause_s in (0.3, 3):
            await asyncio.sleep(pause_s)
            await replace_worker(lab, [*lab.workers.values()][-1], with_node=True)
    assert await calls == KEYS and "process has ended" in (await first)[0].body
    assert set(lab.starts.values()) == {1}


@pytest.mark.parametrize("error", [OSError("killed"), restate.TerminalError("refused")], ids=repr)
@in_lab
async def test_a_step_that_fails_during_a_stop_uses_no_attempt(lab, monkeypatch, error):
    """Goal: unless its failure is terminal. How: its only attempt fails after the signal."""

    async def work() -> None:
        lab.starts["work"] += 1
        await asyncio.sleep(1)
        if lab.starts["work"] == 1:
            raise error

    async def handler(ctx):
        await ctx.run_typed("work", work, restate.RunOptions(max_attempts=1))

    await lab.open(handler, (), invocation_retry_policy=ONCE)
    (worker,) = lab.workers.values()
    call = asyncio.gather(lab.call(), return_exceptions=True)
    await lab.begun()
    signal_s = time.monotonic()
    monkeypatch.setattr(WITNESS, "last_signal_s", lambda: signal_s)
    await worker.stop()
    await lab.add_worker()
    is_retried = isinstance(error, OSError)
    assert (await call == [None], lab.starts["work"]) == (is_retried, 1 + is_retried)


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


@pytest.mark.slow_after(1)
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

    await lab.open(handler, (), invocation_retry_policy=TWICE)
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

"""An orderly stop of a node or a worker repeats no job. Whole nodes, in virtual time."""

from __future__ import annotations

import asyncio
from collections import Counter
from math import inf

import pytest
import restate

from restate_node.client.api.open_nodes import offered
from restate_node.client.host.long_steps import LongSteps
from restate_node.client.host.witness_client import WITNESS
from restate_node.client.steps.step import note_child
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.tasks import JobFailedError
from tests.tasks.test_deploys import deploy, release, with_caller
from tests.waiting import until
from tests.workers.worker_world import NAMES, WorkerWorld, run

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_node_stops_during_a_long_http_step(nodes: int) -> None:
    """Goal: no job runs twice, and a lone node takes sends meanwhile. How: three workers know only
    their own nodes. Some of their jobs end during the stop, and some after the restart.
    """
    starts, web = Counter(), restate.VirtualObject("Web")

    async def work(name: str, seconds: float) -> None:
        starts[name] += 1
        await asyncio.sleep(seconds)

    @web.handler()
    async def export(ctx: restate.ObjectContext, name: str) -> None:
        await ctx.run_typed("work", work, name=name, seconds=30)

    jobs, task = release(work)

    async def scenario(world: WorkerWorld, node) -> None:
        sent = [await task.adelay(f"job-{n}", 12 if n % 2 else 90) for n in range(18)]
        for number in range(12):
            await node.request("POST", f"/Web/{number}/export/send", f"http-{number}")
        await until(lambda: len(starts) == 30)
        world.nodes["node-1"].tasks.request_shutdown("SIGTERM")
        await asyncio.sleep(15)
        assert "node-1" not in world.causes
        sent.append(await asyncio.wait_for(task.adelay("during the stop", 0), 2))
        await until(lambda: "node-1" in world.causes, 60)
        world.loop.kill(world._lives["node-1"], CrashKind.KILLED)
        await world.restart("node-1")
        await asyncio.gather(*(job.aresult(200) for job in sent))

    async def story(world: WorkerWorld) -> None:
        await world.cluster(nodes)
        await world.serve_over_http(restate.app([web]))
        for name in (NAMES[:nodes] * 3)[:3]:
            await world.connect(jobs, name)
        caller = await world.connect(None, *NAMES[:nodes])
        with offered(caller.link, caller.node, "world"):
            await caller.run(scenario(world, caller.node))

    run(story)
    assert set(starts.values()) == {1}, starts


@pytest.mark.parametrize("child", ["runs", "runs through a restart", "has no worker", "retries"])
@with_caller
async def test_a_stop_waits_for_a_parent_while_its_child_runs(world, node, monkeypatch, child):
    """Goal: and only then, because the child may need the next worker. How: a second pool."""
    charges = []

    async def render() -> None:
        if child == "retries":
            raise OSError
        await asyncio.sleep(40)

    async def bill() -> None:
        charges.append(None)
        for _ in range(2):
            await worker.node.result((await heavy_task.adelay()).id)

    heavy, heavy_task = release(
        render, service="Heavy", limits={"retries": 1, "retry_delay_s": 999}
    )
    jobs, task = release(bill)
    if child != "has no worker":
        await world.connect(heavy, name="heavy")
    worker = await world.connect(jobs)
    job = await task.adelay()
    await asyncio.sleep(1)
    monkeypatch.setattr(LongSteps, "timeout_s", 3600.0)
    began_s, stop = world.loop.time(), asyncio.ensure_future(worker.stop())
    if child == "runs through a restart":
        await asyncio.sleep(10)
        world.kill("node-1")
        await asyncio.sleep(8)
        await world.restart("node-1")
    await stop
    if child.startswith("runs"):
        await job.aresult(1)
        assert len(charges) == 1
    else:
        assert world.loop.time() - began_s < 10


@pytest.mark.parametrize(
    ("is_to_group", "has_child", "starts"), [(False, True, 1), (True, False, 1), (True, True, 2)]
)
@with_caller
async def test_an_error_in_a_dedicated_worker(
    world, node, monkeypatch, is_to_group, has_child, starts
):
    """Goal: it is the job's own, unless the signal has reached a subprocess. How: raise late."""
    runs = []

    async def bill() -> None:
        runs.append(None)
        if has_child:
            note_child()
        await asyncio.sleep(9)
        raise KeyError("vat")

    jobs, task = release(bill)
    worker, job = await world.connect(jobs), await task.adelay()
    await until(lambda: runs)
    monkeypatch.setattr(LongSteps, "is_dedicated", True)
    monkeypatch.setattr(LongSteps, "timeout_s", 3600.0)
    monkeypatch.setattr(
        WITNESS, "last_signal_s", lambda: inf if is_to_group and len(runs) == 1 else 0
    )
    await deploy(world, worker, jobs, "v1")
    with pytest.raises(JobFailedError, match="vat"):
        await job.aresult(30)
    assert len(runs) == starts

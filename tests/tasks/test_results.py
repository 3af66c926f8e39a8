"""Results that do not fit their annotation, or the node. Whole nodes, in virtual time."""

from __future__ import annotations

import asyncio

import pytest
import restate

from restate_node.client.api.open_nodes import offered
from restate_node.tasks import JobFailedError, job_log
from restate_node.types.options.invoker import InvokerOptions
from restate_node.types.options.worker import WorkerOptions
from tests.tasks.test_deploys import release, with_caller
from tests.workers.worker_world import WorkerWorld, run

pytestmark = pytest.mark.medium


@with_caller
async def test_an_unfit_result(world, node):
    """Goal: no caller gets an invented value. How: `delay`, a schedule, and a plain call."""

    async def paid() -> bool:
        return None

    jobs, task = release(paid, limits={"cron": "0 3 * * *"})
    await world.connect(jobs)
    with pytest.raises(TypeError, match="the result is a NoneType"):
        await (await task.adelay()).aresult(1)
    await node.admin("POST", "/schedules/tasks.Jobs.paid/run-now")
    await asyncio.sleep(1)
    assert [await jobs.job(one.id).astatus() for one in await node.invocations()] == [
        "succeeded"
    ] * 2
    with pytest.raises(restate.HttpError, match="the result is a NoneType"):
        await node.request("POST", "/Jobs/paid")


def test_a_result_above_the_limit_of_the_node(caplog, monkeypatch):
    """Goal: the worker's log agrees with the node. How: the node takes 64 KiB."""
    caplog.set_level("INFO", "restate_node.jobs")
    monkeypatch.setattr(job_log, "BURST_GAP_S", 0)

    async def dump(size: int) -> str:
        return "x" * size

    jobs, task = release(dump)

    async def calls() -> None:
        await (await task.adelay(60_000)).aresult(1)
        with pytest.raises(JobFailedError):
            await (await task.adelay(70_000)).aresult(1)

    async def story(world: WorkerWorld) -> None:
        invoker = InvokerOptions(message_size_limit_bytes=64 * 1024)
        await world.cluster(worker=WorkerOptions(invoker=invoker))
        worker = await world.connect(jobs)
        with offered(worker.link, worker.node, "world"):
            await worker.run(calls())

    run(story)
    fitting, large = (one for one in caplog.messages if one.startswith("Jobs/dump"))
    assert "succeeded" in fitting and "failed" in large and "has 70002 bytes" in large

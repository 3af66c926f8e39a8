"""Each option of a task has its effect. `test_in_virtual_time` and `test_on_a_node` have more."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from pathlib import Path

import pytest

import restate_node
from restate_node import Tasks, testing
from restate_node.tasks import JobFailedError
from tests.waiting import until


@pytest.mark.parametrize("reruns", [True, False])
async def test_a_crash_repeats_only_a_job_that_allows_it(
    restate: testing.Cluster, reruns: bool
) -> None:
    """Goal: `rerun_after_crash`. How: the service crashes during the job."""
    jobs, starts = Tasks("Jobs"), []

    @jobs.task(rerun_after_crash=reruns)
    async def charge() -> None:
        starts.append(None)
        await asyncio.sleep(10)

    service = await restate.register(jobs)
    job = charge.delay()
    await asyncio.sleep(1)
    with service.down():
        await asyncio.sleep(1)
    with nullcontext() if reruns else pytest.raises(JobFailedError):
        await job.aresult()
    assert len(starts) == 1 + reruns


@pytest.mark.process
@pytest.mark.slow
async def test_a_stop_repeats_no_job_that_forbids_it(directory: Path) -> None:
    """Goal: an orderly stop uses no attempt, so the start is recorded. How: stop the application
    during the job, and start it again.
    """
    jobs, starts = Tasks("Jobs"), []

    @jobs.task(rerun_after_crash=False)
    async def charge() -> None:
        starts.append(None)
        if len(starts) == 1:
            await asyncio.Event().wait()

    async with restate_node.embedded(jobs, directory, stop_timeout_s=0.01):
        job = await charge.adelay()
        await until(lambda: starts)
    async with restate_node.embedded(jobs, directory):
        with pytest.raises(JobFailedError):
            await job.aresult()
    assert len(starts) == 1


@pytest.mark.process
@pytest.mark.slow
async def test_name_cron_and_time_zone_reach_the_schedule(directory: Path) -> None:
    """Goal: the next job runs at nine in Tokyo, under the given name."""
    jobs = Tasks("Jobs")

    @jobs.task(name="morning", cron="0 9 * * *", time_zone="Asia/Tokyo")
    def report() -> None: ...

    async with restate_node.embedded(jobs, directory) as node:
        [schedule] = (await node.admin("GET", "/schedules"))["schedules"]
    assert (schedule["target"], schedule["next_run_at"][10:]) == ("Jobs/morning", "T00:00:00Z")

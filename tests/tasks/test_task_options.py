"""Each option of a task has its effect. `test_in_virtual_time` and `test_on_a_node` have more."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from datetime import timedelta
from itertools import pairwise
from pathlib import Path

import pytest
from restate.exceptions import RetryableError

import restate_node
from restate_node import Tasks, testing
from restate_node.tasks import JobFailedError
from restate_node.tasks.node_access import now_s
from restate_node.tasks.options import RETRY_DELAY_S_MAX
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


@pytest.mark.parametrize("delay_s", [None, 0.25, 60, RETRY_DELAY_S_MAX])
async def test_the_retry_delay_scales_the_waits(restate: testing.Cluster, delay_s) -> None:
    """Goal: they double up to 600 times the first, and `retry_after` wins. How: a job fails twelve
    times, and then asks for an hour.
    """
    jobs, starts_s = Tasks("Jobs"), []

    @jobs.task(retries=13, retry_delay_s=delay_s)
    async def fetch() -> None:
        starts_s.append(now_s())
        if len(starts_s) == 13:
            raise RetryableError("busy", retry_after=timedelta(hours=1))
        if len(starts_s) < 13:
            raise OSError("the provider is down")

    await restate.register(jobs)
    await fetch.delay().aresult()
    expected = [min(2**number, 600) * (delay_s or 1) for number in range(12)] + [3600]
    assert [b - a for a, b in pairwise(starts_s)] == pytest.approx(expected, rel=1e-3, abs=0.05)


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

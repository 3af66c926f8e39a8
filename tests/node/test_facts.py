"""Whole nodes in virtual time report what is wrong with users' work, and when it is fixed."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest
import restate

from restate_node import testing
from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.types.diagnosis.findings import Finding

job = restate.VirtualObject("Job")


@job.handler()
async def wait(ctx: restate.ObjectContext) -> None:
    await ctx.sleep(timedelta(days=1))


@job.handler()
async def fail(_: restate.ObjectContext) -> None:
    raise ValueError("no such customer")


@job.handler()
async def done(_: restate.ObjectContext) -> None:
    """Returns at once."""


async def findings_after(seconds: float, cluster: testing.Cluster) -> dict[str, Finding]:
    await asyncio.sleep(seconds)
    facts = await cluster._ask(lambda node: node.doctor.collect())
    return {finding.code: finding for finding in judge(facts).findings}


@pytest.mark.medium
def test_a_service_that_is_down() -> None:
    """Goal: one finding for all its calls, in a scope or not. How: stop it, and start it."""

    async def scenario() -> None:
        async with testing.cluster() as cluster:
            application = await cluster.register(restate.app([job]))
            assert await findings_after(1, cluster) == {}
            with application.down():
                calls = [await cluster.send(f"Job/k{number}/done") for number in range(9)]
                calls.append(await cluster.send("Job/k/done", scope="tenant"))
                (finding,) = (await findings_after(20, cluster)).values()
                assert finding.code == "deployment-fails"
                assert f"{application.uri} has failed for 20 s" in finding.summary.replace(
                    "/ ", " "
                )
                assert "10 calls of Job/done wait" in finding.summary
            for call in calls:
                await call.attach()
            assert await findings_after(0, cluster) == {}

    testing.run(scenario)


def test_keys_that_are_held() -> None:
    """Goal: the holder is named, if it fails or is paused. How: a call behind each of them."""

    async def scenario() -> None:
        async with testing.cluster(restate.app([job])) as cluster:
            failing, sleeping = await cluster.send("Job/a/fail"), await cluster.send("Job/b/wait")
            await cluster.send("Job/a/done")
            await cluster.send("Job/b/done")
            found = await findings_after(12, cluster)
            assert "no such customer" in found["handler-fails"].summary
            assert f"{failing.id} is backing-off and holds Job/a" in found["key-held"].summary
            await failing.kill()
            assert await findings_after(1, cluster) == {}
            await sleeping.pause()
            found = await findings_after(5, cluster)
            assert list(found) == ["key-held", "invocations-paused"]
            assert f"{sleeping.id} is paused and holds Job/b" in found["key-held"].summary

    testing.run(scenario)


def test_a_schedule_behind_a_long_run() -> None:
    """Goal: it is found among more schedules than one diagnosis reads. How: the last of 130."""

    async def scenario() -> None:
        async with testing.cluster(restate.app([job])) as cluster:
            for number in range(129):
                await cluster.schedules.create(f"a{number}", "Job/a/done", every="1d")
            await cluster.schedules.create("z", "Job/z/wait", every="2s")
            assert await findings_after(9, cluster) == {}
            for _ in range(2):
                finding = (await findings_after(0, cluster))["schedule-misses-runs"]
                assert finding.subjects == ("z",) and "has not ended" in finding.summary

    testing.run(scenario)


def test_a_mismatch_shows_what_differs() -> None:
    """Goal: not the SDK's preamble, while it is retried and when paused. How: rename a step."""
    changing, names = restate.Service("Changing"), ["reserve"]

    @changing.handler()
    async def order(ctx: restate.Context) -> None:
        await ctx.run_typed(names[0], lambda: None)
        names[0] = "screen"
        raise ValueError("once more")

    async def scenario() -> None:
        async with testing.cluster(restate.app([changing])) as cluster:
            sent = await cluster.send("Changing/order")
            (retried,) = (await findings_after(20, cluster)).values()
            await sent.pause()
            (paused,) = (await findings_after(5, cluster)).values()
            for finding in (retried, paused):
                assert "reserve != screen" in finding.evidence[0], finding.evidence

    testing.run(scenario)

"""Promises end with their workflow, with a real SDK in virtual time."""

from __future__ import annotations

from datetime import timedelta

import pytest
import restate as sdk

from restate_node.protocol.partition.effects import Effect, PromisesWithoutRun
from restate_node.protocol.partition.invocations.lifecycle import NO_WORKFLOW
from restate_node.roles.worker.leader.duties import LeaderDuties
from restate_node.roles.worker.leader.promise_expiry import STEP_WORKFLOWS_MAX
from restate_node.testing import Cluster, HandlerFailed
from restate_node.types import introspection as sql

RETENTION = timedelta(hours=2)

expense = sdk.Workflow("Expense")


@expense.main(workflow_retention=RETENTION)
async def run(ctx: sdk.WorkflowContext) -> str:
    return await ctx.promise("decision").value()


@expense.handler()
async def resolve(ctx: sdk.WorkflowSharedContext, name: str) -> None:
    await ctx.promise(name).resolve("yes")


@expense.handler()
async def receipt(ctx: sdk.WorkflowSharedContext) -> str:
    return await ctx.promise("receipt").value()


pytestmark = pytest.mark.restate(app=sdk.app([expense]), partitions=1)


async def promises(restate: Cluster) -> list[str]:
    """The workflow's key for each stored promise."""
    return [row["service_key"] for row in await restate.rows(sql.SYS_PROMISE, 0)]


@pytest.mark.parametrize("scope", [None, "s"])
async def test_a_late_answer_expires(restate: Cluster, scope: str | None) -> None:
    """Goal: the next run with that key waits for its own answer."""
    await restate.call("Expense/k/resolve", "decision", scope=scope)
    await restate.time.advance(1.1 * RETENTION)
    assert await promises(restate) == []
    waiting = await restate.send("Expense/k/run", scope=scope)
    await restate.time.advance(2 * RETENTION)
    assert (await waiting.status()).status != "completed"


async def test_an_early_answer_counts(restate: Cluster) -> None:
    """Goal: it gets a whole retention beside an older promise, and then stays with the run."""
    await restate.call("Expense/k/resolve", "other")
    await restate.time.advance(0.9 * RETENTION)
    await restate.call("Expense/k/resolve", "decision")
    await restate.time.advance(0.9 * RETENTION)
    assert await restate.call("Expense/k/run") == "yes"
    await restate.time.advance(0.9 * RETENTION)
    assert len(await promises(restate)) == 2


@pytest.mark.parametrize("end", ["retention", "purge", "no run", "killed before it begins"])
async def test_a_waiter_fails_without_its_workflow(restate: Cluster, end: str) -> None:
    """Goal: no handler waits for ever for a promise that nobody can complete."""
    delay = 60 if end.startswith("killed") else None
    workflow = None if end == "no run" else await restate.send("Expense/k/run", delay=delay)
    waiter = await restate.send("Expense/k/receipt")
    await restate.time.advance(1)
    before = restate.time.now()
    if workflow is not None:
        await workflow.kill()
        if end == "purge":
            await workflow.purge()
    with pytest.raises(HandlerFailed, match=NO_WORKFLOW.message):
        await waiter.attach()
    assert round((restate.time.now() - before) / RETENTION) == (end != "purge")
    assert await promises(restate) == []


async def test_a_new_leader_finds_promises_without_an_expiry(
    restate: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: promises of earlier releases expire. How: the first leader ignores them."""
    applied = LeaderDuties.applied

    def ignoring(duties: LeaderDuties, effects: list[Effect]) -> None:
        applied(duties, [one for one in effects if type(one) is not PromisesWithoutRun])

    monkeypatch.setattr(LeaderDuties, "applied", ignoring)
    keys = range(3 * STEP_WORKFLOWS_MAX)
    for key in keys:
        await restate.call(f"Expense/{key}/resolve", "decision")
    await restate.send("Expense/open/run")
    await restate.time.advance(2 * RETENTION)
    assert len(await promises(restate)) == len(keys) + 1
    [node] = restate.nodes
    await restate.stop(node)
    await restate.start(node)
    while len(await promises(restate)) > 1:
        await restate.time.advance(RETENTION)
    assert await promises(restate) == ["open"]

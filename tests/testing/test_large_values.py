"""Values in pieces, together with what makes a call wait: limits, schedules and promises."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest
import restate as sdk

from restate_node.protocol.partition.rows.value_table import KEPT_MS
from restate_node.testing import Cluster
from restate_node.types.execution.large_values import INLINE_BYTES_MAX
from tests.testing.applications import app

VALUE = "v" * INLINE_BYTES_MAX
LONG = timedelta(milliseconds=2 * KEPT_MS)
"""A value without a holder is deleted in this time."""
SCOPES = ("a", "b", "c")

archive = sdk.VirtualObject("Archive")
review = sdk.Workflow("Review")


@archive.handler(inactivity_timeout=2 * LONG)  # So it keeps its slot while it sleeps.
async def keep(ctx: sdk.ObjectContext, value: str) -> None:
    await ctx.sleep(LONG)
    ctx.set("value", value)


@archive.handler()
async def spread(ctx: sdk.ObjectContext, _: int) -> None:
    for scope in SCOPES:
        for key in ("first", "second"):
            ctx.scope(scope).object_send(keep, key, VALUE)


@review.main()
async def run(ctx: sdk.WorkflowContext) -> str:
    await ctx.sleep(LONG)
    return await ctx.promise("text", type_hint=str).value()


@review.handler()
async def submit(ctx: sdk.WorkflowSharedContext) -> None:
    await ctx.promise("text", type_hint=str).resolve(VALUE)


@pytest.mark.medium
@pytest.mark.restate(app=app(archive))
async def test_arguments_wait_behind_a_limit(restate: Cluster) -> None:
    """Goal: a call keeps its argument while it waits. How: a scheduled handler sends two calls
    to each scope, which runs one at a time.
    """
    await restate.set_rule("*", concurrency=1)
    start = restate.time.now() + timedelta(minutes=1)
    await restate.schedules.create("job", "Archive/all/spread", 0, every=100 * LONG, start=start)
    for expected in ({}, {"value": VALUE}):
        await asyncio.sleep(1.5 * LONG.total_seconds())  # virtual time
        for scope in SCOPES:
            assert await restate.state("Archive", "second", scope=scope) == expected


@pytest.mark.restate(app=app(review), nodes=3)
async def test_a_promise_outlasts_its_leader(restate: Cluster) -> None:
    """Goal: each replica has the pieces. How: kill the leader before the promise is read."""
    sent = await restate.send("Review/k/run", scope="a")
    await restate.call("Review/k/submit", scope="a")
    restate.kill(restate.leader("k", scope="a"))
    assert await sent.attach() == VALUE

"""Calls and schedules of `node` can name a scope and a limit key."""

from __future__ import annotations

from datetime import timedelta

import pytest
import restate

import restate_node

pytestmark = pytest.mark.process


@pytest.mark.slow
async def test_schedules_and_numbers_have_limit_keys(directory):
    """Goal: the node has them. How: read both back. Before that, no worker has the handler."""
    jobs = restate.Service("Jobs")

    @jobs.handler()
    async def run(ctx):
        return ctx.request().limit_key

    async with restate_node.embedded(None, directory) as caller:
        with pytest.raises(restate.HttpError, match="Start a worker that has this handler"):
            await caller.client.service_send(run, None)
        async with restate_node.embedded(restate.app([jobs]), directory, version="1") as node:
            assert await node.client.scope("mail").service_call(run, None, limit_key=7) == "7"
            jitter = timedelta(seconds=30)
            await node.schedule("a", run, cron="@daily", scope="mail", limit_key="b", jitter=jitter)
            made = await node.admin("GET", "/schedules/a")
    assert (made["scope"], made["limit_key"], made["jitter"]) == ("mail", "b", "30s")

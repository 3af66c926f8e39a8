"""Whole nodes in virtual time: `last_failure` says what fails now."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest
import restate

from restate_node import testing

POLICY = restate.InvocationRetryPolicy(
    initial_interval=timedelta(seconds=2), max_attempts=3, on_max_attempts="pause"
)
imports = restate.Service("Imports", invocation_retry_policy=POLICY)
refusals: list[str] = []


async def connect() -> None:
    if refusals:
        raise RuntimeError(refusals.pop())


@imports.handler()
async def load(ctx: restate.Context) -> None:
    await ctx.run_typed("connect", connect)
    for _ in range(100):
        await ctx.sleep(timedelta(seconds=1))


@pytest.mark.parametrize("scope", [None, "tenant"])
@pytest.mark.parametrize(
    ("failures", "expected"), [(1, ("running", False, None)), (3, ("paused", True, 3))]
)
def test_only_a_failure_that_lasts_is_shown(
    scope: str | None, failures: int, expected: tuple[str, bool, int | None]
) -> None:
    """Goal: a handler that got further has no failure, and a paused one has its count."""

    async def scenario() -> None:
        refusals[:] = ["connection refused"] * failures
        async with testing.cluster(restate.app([imports])) as cluster:
            sent = await cluster.send("Imports/load", scope=scope)
            await asyncio.sleep(15)
            now = await sent.status()
            count = now.columns["last_failure_count"]
            assert (now.status, now.last_failure is not None, count) == expected

    testing.run(scenario)

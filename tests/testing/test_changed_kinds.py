"""A deploy changes the kind of a handler while its calls wait, with a real SDK."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from itertools import accumulate

import pytest
import restate as sdk

from restate_node.testing import Cluster

pytestmark = pytest.mark.medium

DELAY = timedelta(minutes=1)


def version(kind: str, running: list[int]):
    user = sdk.VirtualObject("User")

    async def work() -> None:
        running.append(1)
        await asyncio.sleep(2)
        running.append(-1)

    @user.handler(kind=kind)
    async def remind(ctx: sdk.ObjectContext) -> int:
        sent = (await ctx.get("sent") or 0) + 1
        await ctx.run_typed("mail", work)
        if kind == "exclusive":
            ctx.set("sent", sent)
        return sent

    return sdk.app([user])


@pytest.mark.parametrize("scope", [None, "mail"])
@pytest.mark.parametrize(("former", "present"), [("shared", "exclusive"), ("exclusive", "shared")])
async def test_a_waiting_call_takes_the_new_kind(restate: Cluster, former, present, scope) -> None:
    """Goal: exclusive calls never overlap, and each of their writes is stored."""
    running: list[int] = []
    await restate.register(version(former, running))
    calls = [await restate.send("User/ada/remind", delay=DELAY, scope=scope) for _ in range(4)]
    await restate.register(version(present, running))
    results = sorted([await call.attach() for call in calls])
    stored = await restate.state("User", "ada", scope=scope)
    if present == "exclusive":
        assert (results, stored, max(accumulate(running))) == ([1, 2, 3, 4], {"sent": 4}, 1)
    else:
        assert (results, stored, max(accumulate(running))) == ([1, 1, 1, 1], {}, 4)

"""An invocation moves to other code although notifications arrive during each of its checks."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any

import pytest
import restate as sdk

from restate_node.roles.admin.replay.replayer import Replayer
from restate_node.testing import cluster
from restate_node.types.execution.replays import Verdict
from tests.roles.admin.rest.test_openapi import Tour
from tests.waiting import until

pytestmark = pytest.mark.medium

ANSWERS = 10


def version(name: str, inactivity: timedelta, ids: list[str]) -> Any:
    parent = sdk.Service("Parent", inactivity_timeout=inactivity)

    @parent.handler()
    async def collect(ctx: sdk.Context) -> str:
        awakeables = [ctx.awakeable() for _ in range(ANSWERS)]
        await ctx.run_typed("publish", lambda: ids.extend(id for id, _ in awakeables))
        await sdk.gather(*(answer for _, answer in awakeables))
        return name

    return sdk.app([parent])


@pytest.mark.parametrize("status", ["running", "suspended"])
async def test_answers_do_not_void_a_check(status: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: one check is enough, and the new code ends the call. How: an answer after each one."""
    inactivity = timedelta(minutes=1) if status == "running" else timedelta(milliseconds=50)
    ids, proof = list[str](), Replayer.proof
    async with cluster() as restate:

        async def proof_and_answer(*arguments: Any, **options: Any) -> Verdict:
            verdict = await proof(*arguments, **options)
            await restate.resolve_awakeable(ids.pop())
            await until(lambda: waits_with(3 + ANSWERS - len(ids)))
            return verdict

        async def waits_with(entries: int) -> bool:
            now = await call.status()
            is_waiting = status == "suspended" or now.columns["last_awaiting_on_future_json"]
            return now.status == status and is_waiting and len(await call.journal()) == entries

        await restate.register(version("old", inactivity, ids))
        call = await restate.send("Parent/collect")
        await until(lambda: waits_with(3))  # The input, and a step with its result.
        old = (await call.status()).columns["pinned_deployment_id"]
        await restate.register(version("new", inactivity, ids))
        monkeypatch.setattr(Replayer, "proof", proof_and_answer)
        tour = await asyncio.to_thread(Tour, restate.admin_url)
        path = f"POST /deployments/{old}/move"
        listed = await tour(path, {})
        assert ((await tour(path, {"after": listed["next"]}))["fit"], len(ids)) == (1, ANSWERS - 1)
        for id in ids:
            await restate.resolve_awakeable(id)
        assert await call.attach() == "new"

"""Actions on many invocations at once, as Restate's web UI asks for them."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.roles.admin.rest import batch_selection, batches
from restate_node.testing import cluster
from restate_node.types.execution.batches import APPLY_PATH, PLAN_PATH
from tests.roles.admin.rest.test_openapi import Tour
from tests.testing.applications import app, greeter
from tests.testing.test_fan_outs import APP

MANY = "POST /internal/invocations_batch_operations"


async def test_each_invocation_has_its_own_outcome() -> None:
    """Goal: a refusal stops no other invocation, and answers have the shapes of Restate 1.8.1."""
    async with cluster() as restate:
        await restate.register(app(greeter()))
        tour = await asyncio.to_thread(Tour, restate.admin_url)
        sent = (await restate.send("Greeter/greet_in_a_month", "Ada")).id
        batch = {"invocation_ids": ["inv_0", sent]}
        moved = await tour(f"{MANY}/resume", batch | {"deployment": "nowhere"})
        assert "'deployment' is invalid" in moved["failed"][1]["error"]
        killed = await tour(f"{MANY}/kill", batch)
        assert (killed["succeeded"], killed["failed"][0]["invocation_id"]) == ([sent], "inv_0")
        [again] = (await tour(f"{MANY}/restart-as-new", batch))["succeeded"]
        new = await restate.invocation(again["new_invocation_id"]).status()
        assert new.columns["restarted_from"] == again["old_invocation_id"] == sent
        await tour(f"{MANY}/kill", {"invocation_ids": [sent] * 1001}, fails=True)


@pytest.mark.medium
@pytest.mark.parametrize("action", ["cancel", "kill"])
async def test_a_stop_takes_the_holder_last(action: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: also if one batch cannot take all calls. How: batches of three, for five calls."""
    for module in (batches, batch_selection):
        monkeypatch.setattr(module, "SELECTED_MAX", 3)
    async with cluster() as restate:
        await restate.register(APP)
        tour = await asyncio.to_thread(Tour, restate.admin_url)
        ids: list[str] = []
        for number in range(5):
            ids.append((await restate.send("Account/firm/debit", number)).id)
            await asyncio.sleep(0.002)  # The order is that of their creation times.
        for expected in (ids[:1:-1], ids[1::-1]):
            request = {"action": action, "selection": {"service": "Account"}}
            plan = await tour(f"POST {PLAN_PATH}", request)
            assert [subject["id"] for subject in plan["subjects"]] == expected
            part = {"action": action, "batch": plan["batch"], "subjects": plan["subjects"]}
            assert (await tour(f"POST {APPLY_PATH}", part))["done"] == len(expected)

"""Actions on many invocations at once, as Restate's web UI asks for them."""

from __future__ import annotations

import asyncio

from restate_node.testing import cluster
from tests.roles.admin.rest.test_openapi import Tour
from tests.testing.applications import app, greeter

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

"""Whole nodes in virtual time, with the Python SDK: a failed workflow under a new key."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

import pytest
import restate

from restate_node import testing
from restate_node.roles.admin.invocation_control import ControlRequest, InvocationControl
from restate_node.types.execution.invocations import id_text, parse_id_text
from restate_node.types.execution.large_values import INLINE_BYTES_MAX
from restate_node.types.introspection import SYS_INVOCATION
from restate_node.types.messages.invocations import ControlAction, ControlReply
from restate_node.types.partition_keys import partition_key_of_key
from tests.node.test_facts import findings_after

LARGE = "x" * (INLINE_BYTES_MAX + 1)
ran = Counter[str]()
tickets: list[str] = []
order = restate.Workflow("Order")


async def charge() -> None:
    ran["charge"] += 1
    if ran["charge"] == 1:
        raise restate.TerminalError("declined")


async def reserve(large: bool) -> str:
    ran["reserve"] += 1
    return LARGE if large else "reserved"


@order.main()
async def run(ctx: restate.WorkflowContext, kind: str) -> Any:
    reservation = await ctx.run_typed("reserve", reserve, large=kind == "large")
    ctx.set("note", ctx.key() if kind == "key" else reservation)
    ticket, answer = ctx.awakeable()
    await ctx.run_typed("ask", lambda: tickets.append(ticket))
    if kind == "answered":
        await answer
    await ctx.promise("approved").value()
    await ctx.run_typed("charge", charge)
    if kind == "unanswered":
        await answer
    return [len(await ctx.get("note") or ""), len(await ctx.promise("early").value())]


@order.handler()
async def complete(ctx: restate.WorkflowSharedContext, name_and_value: list[str]) -> None:
    await ctx.promise(name_and_value[0]).resolve(name_and_value[1])


async def failed_order(cluster: testing.Cluster, kind: str) -> testing.Invocation:
    ran.clear()
    tickets.clear()
    sent = await cluster.send("Order/old/run", kind)
    await asyncio.sleep(2)
    if kind == "answered":
        await cluster.resolve_awakeable(tickets[0], "yes")
    await cluster.call("Order/old/complete", ["early", LARGE if kind == "large" else "bird"])
    await cluster.call("Order/old/complete", ["approved", "yes"])
    await asyncio.sleep(2)
    assert ran == {"reserve": 1, "charge": 1}
    return sent


async def restart(cluster: testing.Cluster, old: testing.Invocation, step: str, key: str) -> Any:
    """Continue before that step. Returns the new invocation, or the name of the refusal."""
    [index] = [row["index"] for row in await old.journal() if row.get("name") == step]

    async def ask(node: Any) -> ControlReply:
        newest = node.cache.schema.value.latest_deployment("Order").id
        former = parse_id_text(old.id)
        request = ControlRequest(ControlAction.RESTART_AS_NEW, former, newest, index - 1, key=key)
        return await InvocationControl(node.parts.calls, node.ports.stream()).control(request)

    answer = await cluster._ask(ask)
    new = answer.new_invocation
    return answer.status.name if new is None else cluster.invocation(id_text(new))


async def row_of(cluster: testing.Cluster, key: str) -> dict[str, Any]:
    rows = await cluster.rows(SYS_INVOCATION, partition_key_of_key(key))
    return next(row for row in rows if row["target"] == f"Order/{key}/run")


@pytest.mark.medium
@pytest.mark.parametrize(
    ("kind", "result"), [("plain", [8, 4]), ("answered", [8, 4]), ("large", [len(LARGE)] * 2)]
)
def test_completed_steps_do_not_run_again(kind: str, result: list[int]) -> None:
    """Goal: state, promises and large values arrive, in whichever partition the new key is."""

    async def scenario() -> None:
        async with testing.cluster(restate.app([order])) as cluster:
            old = await failed_order(cluster, kind)
            for key in ("new", "a/b", "third"):
                assert await (await restart(cluster, old, "charge", key)).attach() == result
            assert ran == {"reserve": 1, "charge": 4} and len(tickets) == 1
            assert await restart(cluster, old, "charge", "new") == "KEY_TAKEN"
            former, last = [await row_of(cluster, key) for key in ("old", "third")]
            assert (former["restarted_as"], last["restarted_from"]) == (last["id"], old.id)

    testing.run(scenario)


def test_the_former_key_in_a_kept_entry_is_a_mismatch() -> None:
    """Goal: what the manual says, and its remedy."""

    async def scenario() -> None:
        async with testing.cluster(restate.app([order])) as cluster:
            old = await failed_order(cluster, "key")
            await restart(cluster, old, "charge", "new")
            assert "journal-mismatch" in await findings_after(5, cluster)
            await restart(cluster, old, "reserve", "newer")
            await asyncio.sleep(2)
            assert await cluster.state("Order", "newer") == {"note": "newer"}

    testing.run(scenario)


def test_an_open_awakeable_has_a_new_id() -> None:
    """Goal: what the manual says, and its remedy."""

    async def scenario() -> None:
        async with testing.cluster(restate.app([order])) as cluster:
            old = await failed_order(cluster, "unanswered")
            waiting = await restart(cluster, old, "charge", "new")
            await cluster.resolve_awakeable(tickets[0], "yes")
            asking = await restart(cluster, old, "ask", "newer")
            await asyncio.sleep(2)
            await cluster.resolve_awakeable(tickets[1], "yes")
            for name in ("approved", "early"):
                await cluster.call("Order/newer/complete", [name, "again"])
            assert await asking.attach() == [8, 5]
            assert (await waiting.status()).status != "completed"

    testing.run(scenario)

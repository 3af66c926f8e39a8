"""Scopes from end to end: the client of tests, a cluster, and the SDK for Python."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
import restate as sdk

from restate_node.testing import Cluster, NotPossible
from tests.testing.applications import Seen, app, counter, signup

SCOPES = (None, "ann", "other")
"""One has the name of the key, and so the same partition key as the unscoped object."""


def mirror() -> Any:
    service = sdk.Service("Mirror")

    @service.handler()
    async def show(ctx: sdk.Context, _: None) -> list[str | None]:
        return [ctx.request().scope, ctx.request().limit_key]

    @service.handler()
    async def relay(ctx: sdk.Context, scope: str) -> list[list[str | None]]:
        scoped = ctx.scope(scope).service_call(show, None, limit_key="a/b")
        return [await scoped, await ctx.service_call(show, None)]

    return service


@pytest.mark.restate(app=app(mirror()))
async def test_handlers_read_and_name_scopes(restate: Cluster) -> None:
    """Goal: both names reach a handler, and are not inherited. How: call it in three ways."""
    assert await restate.call("Mirror/show", scope="s", limit_key="x/") == ["s", "x"]
    assert await restate.call("Mirror/relay", "t", scope="s") == [["t", "a/b"], [None, None]]
    with pytest.raises(NotPossible, match="requires a scope"):
        await restate.send("Mirror/show", limit_key="x")


@pytest.mark.restate(app=app(mirror()))
async def test_a_malformed_scope_fails_the_attempt(restate: Cluster) -> None:
    """Goal: the call is not in the journal, and the error has its code. How: a space."""
    sent = await restate.send("Mirror/relay", "a b")
    await asyncio.sleep(1)  # virtual time
    assert "RT0024" in (await sent.events())[0]["event_json"]
    assert len(await sent.journal()) == 1


async def test_objects_and_idempotency_keys_belong_to_a_scope(restate: Cluster) -> None:
    """Goal: equal keys do not meet. How: the same call twice in each scope."""
    await restate.register(app(counter(Seen())))
    for amount, scope in 2 * list(enumerate(SCOPES, 1)):
        added = await restate.call("Counter/ann/add", amount, idempotency_key="k", scope=scope)
        assert added == amount
        assert await restate.state("Counter", "ann", scope=scope) == {"total": amount}


async def test_workflows_and_promises_belong_to_a_scope(restate: Cluster) -> None:
    """Goal: a key runs once in each scope. How: three runs; complete the promise of one."""
    await restate.register(app(signup(lambda _: None)))
    for scope in SCOPES:
        await restate.send("Signup/ann/run", "mail", scope=scope)
    await restate.call("Signup/ann/click", "secret", scope="ann")
    await asyncio.sleep(1)  # virtual time
    states = [await restate.state("Signup", "ann", scope=scope) for scope in SCOPES]
    assert [state["stage"].split()[-1] for state in states] == ["click", "payment", "click"]

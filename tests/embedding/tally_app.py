"""The application of the tests of embedding. Its effects show how often a handler has run."""

from __future__ import annotations

import asyncio
import os
from datetime import timedelta

import restate

tally = restate.VirtualObject("Tally")
echo = restate.Service("Echo")
forgetful = restate.Service(
    "Forgetful", idempotency_retention=timedelta(0), journal_retention=timedelta(0)
)
approval = restate.Workflow("Approval")
impatient = restate.Service(
    "Impatient",
    invocation_retry_policy=restate.InvocationRetryPolicy(max_attempts=1, on_max_attempts="kill"),
)

gates: dict[str, asyncio.Event] = {}
"""A step that has begun waits here, until its test lets it go."""


async def pass_gate(name: str) -> None:
    await gates.setdefault(name, asyncio.Event()).wait()


@tally.handler()
async def add(ctx: restate.ObjectContext, item: str) -> int:
    items = [*(await ctx.get("items") or []), item]
    ctx.set("items", items)
    return len(items)


@tally.handler(kind="shared")
async def items(ctx: restate.ObjectSharedContext) -> list[str]:
    return await ctx.get("items") or []


@echo.handler()
async def say(ctx: restate.Context, text: str) -> str:
    if text == "no":
        raise restate.TerminalError("not that", 422)
    return text


@echo.handler()
async def pid(ctx: restate.Context) -> int:
    return os.getpid()


@echo.handler()
async def relay(ctx: restate.Context, item: str) -> None:
    await ctx.sleep(timedelta(milliseconds=50))
    ctx.object_send(add, item, item)


@forgetful.handler()
async def gated(ctx: restate.Context, name: str) -> int:
    count = await ctx.object_call(add, name, name)
    await ctx.run_typed("gate", pass_gate, name=name)
    return count


@impatient.handler()
async def once(ctx: restate.Context, name: str) -> str:
    await ctx.run_typed("gate", pass_gate, name=name)
    await ctx.object_call(add, name, name)
    return name


@approval.main()
async def run(ctx: restate.WorkflowContext, item: str) -> str:
    await ctx.object_call(add, ctx.key(), item)
    return await ctx.promise("decision").value()


@approval.handler()
async def decide(ctx: restate.WorkflowSharedContext, decision: str) -> None:
    await ctx.promise("decision").resolve(decision)


def new_app() -> object:
    """The SDK binds an application to the loop of its first request."""
    return restate.app([tally, echo, forgetful, approval, impatient])

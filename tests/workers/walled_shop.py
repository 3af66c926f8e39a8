"""The releases of the application in `walled_site`. The variable RELEASE chooses one."""

from __future__ import annotations

import asyncio
import os

import restate

RELEASE = os.environ["RELEASE"]
BREAKING = "v3"
"""It renames the step between the two waits of a quote."""

ledger = restate.VirtualObject("Ledger")
orders = restate.Service("Orders")
quotes = restate.Workflow("Quote")


async def work() -> None:
    await asyncio.sleep(0.1)


@ledger.handler()
async def book(ctx: restate.ObjectContext, name: str) -> None:
    ctx.set("names", [*(await ctx.get("names") or ()), name])


@ledger.handler(kind="shared")
async def names(ctx: restate.ObjectSharedContext) -> list[str]:
    return await ctx.get("names") or []


@orders.handler()
async def place(ctx: restate.Context, name: str) -> str:
    await ctx.run_typed("pack", work)
    await ctx.object_call(book, name[-1], name)
    return name


@quotes.main()
async def run(ctx: restate.WorkflowContext) -> str:
    ctx.set("waits for", "offer")
    await ctx.promise("offer").value()
    await ctx.run_typed("verify" if RELEASE == BREAKING else "check", work)
    ctx.set("waits for", "approval")
    await ctx.promise("approval").value()
    await ctx.object_call(book, ctx.key()[-1], ctx.key())
    return RELEASE


@quotes.handler()
async def give(ctx: restate.WorkflowSharedContext, promise: str) -> None:
    if await ctx.promise(promise).peek() is None:
        await ctx.promise(promise).resolve(True)


@quotes.handler()
async def waits_for(ctx: restate.WorkflowSharedContext) -> str:
    return await ctx.get("waits for") or ""


app = restate.app([ledger, orders, quotes])

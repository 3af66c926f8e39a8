"""`python shop_service.py PORT LEDGER`: the application of the trial, with the Python SDK.

`shop_service.mjs` has the same handlers. Each step appends a line to the ledger.
"""

import asyncio
import sys
from datetime import timedelta
from pathlib import Path

import restate
from hypercorn.asyncio import serve
from hypercorn.config import Config

port, ledger = sys.argv[1], Path(sys.argv[2])
bank, account = restate.Service("Bank"), restate.VirtualObject("Account")
order = restate.Workflow("Order")


async def step(ctx, text):
    def write():
        with ledger.open("a", encoding="utf-8") as file:
            file.write(f"{text}\n")

    await ctx.run_typed("step", write)


@bank.handler()
async def charge(ctx: restate.Context, name: str) -> str:
    await step(ctx, f"{name} charged")
    return name


@account.handler()
async def add(ctx: restate.ObjectContext, text: str) -> int:
    await step(ctx, f"{ctx.key()} adds {text[:9]}")
    ctx.set("texts", texts := [*(await ctx.get("texts") or []), text])
    return len(texts)


@account.handler(kind="shared")
async def texts(ctx: restate.ObjectSharedContext) -> list:
    return await ctx.get("texts") or []


@account.handler()
async def lock(ctx: restate.ObjectContext) -> str:
    awakeable, answer = ctx.awakeable()
    await step(ctx, f"{ctx.key()} awaits {awakeable}")
    return await answer


@order.main()
async def run(ctx: restate.WorkflowContext, plan: dict) -> str:
    drawn = ctx.uuid()
    await step(ctx, f"{ctx.key()} begins {drawn}")
    result = plan.get("result", "done")
    if "sleep_ms" in plan:
        await ctx.sleep(timedelta(milliseconds=plan["sleep_ms"]))
    if "promise" in plan:
        result = await ctx.promise("answer").value()
    if "call" in plan:
        result = await ctx.object_call(lock, plan["call"], None)
    if "attach" in plan:
        result = await ctx.attach_invocation(plan["attach"])
    if "fail" in plan:
        raise restate.TerminalError(plan["fail"], 422, {"reason": "stock"})
    if "retry" in plan and not ledger.with_name("repaired").exists():
        raise RuntimeError("not repaired yet")
    await ctx.service_call(charge, ctx.key())
    await step(ctx, f"{ctx.key()} ends {drawn}")
    return result


@order.handler()
async def answer(ctx: restate.WorkflowSharedContext, text: str) -> None:
    if text == "no":
        await ctx.promise("answer").reject("declined", 403)
    else:
        await ctx.promise("answer").resolve(text)


config = Config()
config.bind = [f"127.0.0.1:{port}"]
asyncio.run(serve(restate.app([bank, account, order]), config))

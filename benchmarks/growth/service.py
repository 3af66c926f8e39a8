"""Handlers on the Python SDK whose work has a given size.

They run as a process, whose argument is a port. Their calls go to the sleeping service, which
costs next to nothing.
"""

from __future__ import annotations

import asyncio
import sys
from datetime import timedelta

import restate

from benchmarks.calls.sleeping_service import HOST, SERVICE

GATES = 100
"""The promises that children wait for. One would end all their waits in a single transaction."""

grow = restate.Service("Grow")
store = restate.VirtualObject("Store")
long = restate.Workflow("Long", inactivity_timeout=timedelta(seconds=5))
idle = restate.Workflow("Idle", inactivity_timeout=timedelta(milliseconds=500))


async def _one() -> int:
    return 1


@grow.handler()
async def steps(ctx: restate.Context, count: int) -> None:
    for _ in range(count):
        await ctx.run_typed("step", _one)


@grow.handler()
async def fan_out(ctx: restate.Context, count: int) -> None:
    for call in [ctx.generic_call(SERVICE, "nap", b"") for _ in range(count)]:
        await call


@store.handler()
async def fill(ctx: restate.ObjectContext, count: int) -> None:
    for number in range(count):
        ctx.set(f"key-{number}", "x" * 50)


@store.handler()
async def read_one(ctx: restate.ObjectContext) -> str | None:
    return await ctx.get("key-0")


@long.main()
async def run(ctx: restate.WorkflowContext, count: int) -> None:
    for number in range(count):
        ctx.set("last", number)
    await ctx.promise("go", type_hint=bool).value()


@long.handler()
async def go(ctx: restate.WorkflowSharedContext) -> None:
    await ctx.promise("go", type_hint=bool).resolve(True)


@idle.main()
async def parent(ctx: restate.WorkflowContext, count: int) -> None:
    keys = (str(number % GATES) for number in range(count))
    await restate.gather(*[ctx.workflow_call(child, key, None) for key in keys])


@idle.handler()
async def child(ctx: restate.WorkflowSharedContext, _: None) -> None:
    await ctx.promise("go", type_hint=bool).value()


idle.handler("go")(go)

if __name__ == "__main__":
    app = restate.app([grow, store, long, idle])
    asyncio.run(restate.serve(app, host=HOST, port=int(sys.argv[1])))

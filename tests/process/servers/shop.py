"""The service of `test_real_servers`. Files in its working directory control and record it."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from pathlib import Path

import restate

old, new = restate.Service("Shop"), restate.Service("Shop")


def record(name: str) -> None:
    with Path("steps").open("a") as steps:
        steps.write(f"{name}\n")


def exists(name: str) -> bool:
    return Path(name).exists()


def refusal_status() -> int:
    return int(Path("status").read_text() or 429)


async def pay(ctx: restate.Context, name: str) -> str:
    """Its step runs until the file with its name exists."""

    async def charge() -> None:
        record(name)
        while not exists(name):  # noqa: ASYNC110
            await asyncio.sleep(0.05)

    await ctx.run_typed("charge", charge)
    return name


async def report(ctx: restate.Context, order: dict) -> str:
    return await ctx.run_typed("render", lambda: record(order["name"]) or "x" * order["size"])


async def remind(ctx: restate.Context, name: str) -> None:
    await ctx.run_typed("note", lambda: record(name))
    await ctx.sleep(timedelta(days=1))


async def refund(ctx: restate.Context, order: dict) -> None:
    await ctx.run_typed("refund", lambda: record(order["name"]))


for handler in (pay, report, remind):
    old.handler()(handler)
for handler in (pay, report, remind, refund):
    new.handler()(handler)
rolled_back, current = restate.app([old]), restate.app([new])


async def app(scope, receive, send) -> None:
    """While the file `status` exists, a middleware refuses `refund`. It reads the request only
    if the file `reads-on` exists, too.
    """
    if scope.get("path", "").endswith("/refund") and exists("status"):
        status, headers = refusal_status(), [(b"retry-after", b"1")]
        await send({"type": "http.response.start", "status": status, "headers": headers})
        while exists("reads-on") and (await receive()).get("more_body"):
            pass
        await send({"type": "http.response.body", "body": b"not now"})
    else:
        await (rolled_back if exists("rolled-back") else current)(scope, receive, send)

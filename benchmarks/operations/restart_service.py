"""The handlers of `restart_case`. They run as a process, whose argument is a port."""

from __future__ import annotations

import asyncio
import sys
from datetime import timedelta
from random import Random

import restate
from restate.serde import BytesSerde

from benchmarks.calls.sleeping_service import HOST

VALUES = 16
VALUE_BYTES = 64 * 1024

account = restate.VirtualObject("Account")


@account.handler(journal_retention=timedelta(0))
async def fill(ctx: restate.ObjectContext, seed: int) -> None:
    """Store a mebibyte that cannot be compressed."""
    rng = Random(seed)
    for number in range(VALUES):
        ctx.set(f"value-{number}", rng.randbytes(VALUE_BYTES), BytesSerde())


@account.handler()
async def add(ctx: restate.ObjectContext, note: str) -> int:
    """Count the calls."""
    count = (await ctx.get("count", type_hint=int) or 0) + 1
    ctx.set("count", count)
    ctx.set("note", note)
    return count


if __name__ == "__main__":
    asyncio.run(restate.serve(restate.app([account]), host=HOST, port=int(sys.argv[1])))

"""A service on the Python SDK whose steps note each of their starts. It runs as a process.

    python -m benchmarks.calls.ledger_service PORT LEDGER

The ledger is a file with one line for each start, so a step that repeats has the same line twice.
`benchmarks.rolling_restart` starts the service, and reads that file.
"""

from __future__ import annotations

import asyncio
import sys
from typing import Final, TextIO

import restate
import uvloop

from benchmarks.calls.http_caller import HOST

RUN: Final = "/Ledger/run"
"""Takes the seconds of each step by its name, and returns the names."""


async def _serve(port: int, ledger: TextIO) -> None:
    service = restate.Service("Ledger")

    async def step(label: str, seconds: float) -> str:
        print(label, file=ledger, flush=True)
        await asyncio.sleep(seconds)
        return label

    @service.handler()
    async def run(ctx: restate.Context, steps: dict[str, float]) -> list[str]:
        return [await ctx.run_typed(name, step, label=name, seconds=steps[name]) for name in steps]

    await restate.serve(restate.app([service]), host=HOST, port=port)


if __name__ == "__main__":
    with open(sys.argv[2], "a", encoding="utf-8") as file:
        uvloop.run(_serve(int(sys.argv[1]), file))

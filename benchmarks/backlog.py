"""`python -m benchmarks.backlog`: what a backlog of `def` steps costs an embedded application.

It sends the jobs with default options, while each takes a second. Then it calls another service,
lets the jobs run without their sleep, and counts how often each has run.
"""

from __future__ import annotations

import argparse
import asyncio
import resource
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from statistics import median
from typing import Final

import restate

import restate_node
from benchmarks.common.markdown import figure, markdown_table
from benchmarks.common.workplace import workplace

SENDERS: Final = 32
PROBES: Final = 50
PROBE_PAUSE_S: Final = 0.1
JOB_S: Final = 1.0


async def _measure(directory: str, count: int) -> dict[str, str]:
    newsletter, passwords = restate.Service("Newsletter"), restate.Service("Passwords")
    runs, hurry = bytearray(count), threading.Event()

    def send_mail(number: int) -> None:
        runs[number] += 1
        hurry.wait(JOB_S)

    @newsletter.handler()
    async def deliver(ctx: restate.Context, number: int) -> None:
        await ctx.run_typed("send", send_mail, number=number)

    @passwords.handler()
    async def reset(ctx: restate.Context, _: None) -> None:
        await ctx.run_typed("reset", lambda: None)

    async def send(numbers: Iterator[int]) -> None:
        for number in numbers:
            await node.client.service_send(deliver, number)

    async def probe_ms() -> float:
        await asyncio.sleep(PROBE_PAUSE_S)
        began_s = time.monotonic()
        await node.client.service_call(reset, None)
        return (time.monotonic() - began_s) * 1000

    async with restate_node.embedded(restate.app([newsletter, passwords]), directory) as node:
        numbers = iter(range(count))
        await asyncio.gather(*(send(numbers) for _ in range(SENDERS)))
        answers_ms = [await probe_ms() for _ in range(PROBES)]
        hurry.set()
        await node.idle()
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return {
        "jobs": f"{count:,}",
        "ran exactly once": f"{runs.count(1):,}",
        "worker's peak, MB": figure(peak * (1 if sys.platform == "darwin" else 1024) / 1e6),
        "another service, median ms": figure(median(answers_ms)),
        "slowest, ms": figure(max(answers_ms)),
    }


def main(argv: Sequence[str] | None = None) -> int:
    """Entry point; returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.backlog",
        description="Measures a worker's memory, and another service's latency, beside a backlog.",
    )
    parser.add_argument("--jobs", type=int, default=50_000, help="(50000)")
    count = parser.parse_args(argv).jobs
    if count <= 0:
        parser.error("--jobs must be above 0")
    with workplace("backlog", None, keep=False) as home:
        print(markdown_table([asyncio.run(_measure(str(home / "data"), count))]))
    return 0


if __name__ == "__main__":
    sys.exit(main())

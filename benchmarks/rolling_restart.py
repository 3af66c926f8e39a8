"""`python -m benchmarks.rolling_restart`: how many steps a rolling restart of three nodes repeats.

    calls ── pause ── node 3 ── pause ── node 2 ── pause ── node 1 ── pause ── the last calls end
                      └ the count begins

Each node gets SIGTERM, and starts again when it has ended. In a pause, leaders move back to it.
The service counts the starts of its steps, so no figure depends on what a server reports.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import shlex
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack, closing, suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from random import choice, uniform
from time import perf_counter
from typing import Final

from benchmarks.append.world import WorldFailed
from benchmarks.calls import ledger_service
from benchmarks.calls.http_caller import HOST, Caller
from benchmarks.calls.local_nodes import OUR_SERVER, PARTITIONS, LocalNodes, local_nodes
from benchmarks.common import processes
from benchmarks.common.markdown import figure, markdown_table
from benchmarks.common.other_load import OtherLoad, Share, verdict
from benchmarks.common.workplace import workplace
from restate_node.runtime.real.loop import run

NODES: Final = 3
STEPS: Final = 6
PAUSE_S: Final = 0.05
WITHIN_S: Final = 120.0
"""For a node's stop, and for a call beyond its steps. No server's `shutdown-timeout` is longer."""


@dataclass(frozen=True, slots=True)
class Round:
    """What one rolling restart did to the calls of one server."""

    title: str
    steps: int
    repeated: int
    longest_wait_s: float
    others_share: Share


def count_steps(before: Sequence[str], starts: Sequence[str]) -> tuple[int, int]:
    """The new steps and the repeated starts in a ledger, after its first lines `before`."""
    steps = len(set(starts)) - len(set(before))
    return steps, len(starts) - len(before) - steps


def _starts(ledger: Path) -> list[str]:
    return ledger.read_text("utf-8").split()


class _Load:
    """Callers that repeat a failed request with its idempotency key, through any node."""

    def __init__(self, nodes: LocalNodes, step_s: float) -> None:
        self.is_over = False
        self.longest_wait_s = 0.0
        self._ports = [place.ingress_port for place in nodes.places]
        self._step_s = step_s
        self._numbers = count()

    async def call_with_steps(self) -> None:
        while not self.is_over:
            await self._call([uniform(self._step_s / 2, self._step_s) for _ in range(STEPS)])

    async def call_without_steps(self) -> None:
        while not self.is_over:
            began_s = perf_counter()
            await self._call([])
            self.longest_wait_s = max(self.longest_wait_s, perf_counter() - began_s)
            await asyncio.sleep(PAUSE_S)

    async def _call(self, seconds: Sequence[float]) -> None:
        key = f"call-{next(self._numbers)}"
        steps = {f"{key}/{number}": step_s for number, step_s in enumerate(seconds)}
        try:
            async with asyncio.timeout(WITHIN_S + sum(seconds)):
                answer = await self._post(json.dumps(steps).encode(), key)
        except TimeoutError:
            raise WorldFailed(f"{key} got no answer: see the logs (with --keep)") from None
        if json.loads(answer) != list(steps):
            raise WorldFailed(f"{key} got a wrong answer: {answer[:200]!r}")

    async def _post(self, body: bytes, key: str) -> bytes:
        while True:
            with closing(Caller(choice(self._ports))) as caller, suppress(OSError, EOFError):
                status, answer = await caller.post(ledger_service.RUN, body, key)
                if status == 200:
                    return answer
            await asyncio.sleep(PAUSE_S)


async def _restart_each(nodes: LocalNodes, pause_s: float) -> None:
    for place in reversed(nodes.places):
        async with nodes.stopped(place, WITHIN_S):
            print(f"{place.name} has stopped, and starts again", file=sys.stderr)
        await nodes.first_calls()
        await asyncio.sleep(pause_s)


async def _under_load(
    title: str, nodes: LocalNodes, ledger: Path, given: argparse.Namespace
) -> Round:
    load = _Load(nodes, given.step_seconds)
    async with asyncio.TaskGroup() as callers:
        for _ in range(given.in_flight):
            callers.create_task(load.call_with_steps())
        await asyncio.sleep(given.pause_seconds)  # A new cluster moves leaders, too.
        before, others = _starts(ledger), OtherLoad()
        callers.create_task(load.call_without_steps())
        await _restart_each(nodes, given.pause_seconds)
        load.is_over = True
    steps, repeated = count_steps(before, _starts(ledger))
    return Round(title, steps, repeated, load.longest_wait_s, others.share())


async def _measure(title: str, command: Sequence[str], given: argparse.Namespace) -> Round:
    async with AsyncExitStack() as stack:
        home = stack.enter_context(workplace("rolling", None, keep=given.keep))
        (port,), ledger = processes.free_ports(1), home / "ledger"
        arguments = ["-m", ledger_service.__name__, str(port), str(ledger)]
        stack.callback(processes.stop, [processes.start(arguments, home / "service.log")])
        nodes = await stack.enter_async_context(local_nodes(home, NODES, given.partitions, command))
        await nodes.register(f"http://{HOST}:{port}", use_http_11=False)
        return await _under_load(title, nodes, ledger, given)


def as_markdown(rounds: Sequence[Round]) -> str:
    """A row for each round of each server."""
    rows = [
        {
            "server": one.title,
            "steps": f"{one.steps:,}",
            "repeated steps": f"{one.repeated:,}",
            "longest wait of a new call, s": figure(one.longest_wait_s),
        }
        for one in rounds
    ]
    return markdown_table(rows, verdict({one.title: one.others_share for one in rounds}))


def _parse(argv: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.rolling_restart",
        description="Counts the steps that a rolling restart of three nodes repeats.",
    )
    add = parser.add_argument
    add("--in-flight", type=int, default=48, help=f"calls of {STEPS} steps (48)")
    add("--step-seconds", type=float, default=2, help="a step takes half of this to all of it (2)")
    add("--pause-seconds", type=float, default=25, help="before and after each restart (25)")
    add("--partitions", type=int, default=PARTITIONS, help=f"of both servers ({PARTITIONS})")
    add("--rounds", type=int, default=1, help="each has new nodes, and a row of its own (1)")
    add("--vs", type=shlex.split, metavar="COMMAND", help="another server")
    add("--keep", action="store_true", help="keep the ledger, and the data and logs of the nodes")
    given = parser.parse_args(argv)
    for name in ("in_flight", "step_seconds", "pause_seconds", "partitions", "rounds"):
        if getattr(given, name) <= 0:
            parser.error(f"--{name.replace('_', '-')} must be above 0")
    return given


def main(argv: Sequence[str] | None = None) -> int:
    """Entry point; returns the exit code."""
    given, rounds, code = _parse(argv), list[Round](), 0
    servers = {"ours": OUR_SERVER} | ({"theirs": given.vs} if given.vs else {})
    try:
        for number in range(1, given.rounds + 1):
            for side, command in servers.items():
                print(title := f"{side}, round {number}", file=sys.stderr)
                rounds.append(run(_measure(title, command, given)))
    except* (WorldFailed, OSError) as errors:
        print(f"rolling restart benchmark: {errors.exceptions[0]}", file=sys.stderr)
        code = 1
    if rounds:  # Finished rounds count, also if a later one fails.
        print(as_markdown(rounds))
    return code


if __name__ == "__main__":
    sys.exit(main())

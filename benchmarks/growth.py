"""`python -m benchmarks.growth`: whether costs grow with what a node keeps.

Each figure is measured at two sizes. The exponent is that of cost ~ size: 0 is flat, 1 is linear.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import math
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, closing
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Final

from rich.table import Table

from benchmarks.grown_stores import (
    QUEUES,
    History,
    add_history,
    completed_invocation,
    head_ms,
    state_row,
)
from benchmarks.host import host_facts
from benchmarks.http_caller import Caller
from benchmarks.local_nodes import PARTITIONS, LocalNodes, local_nodes
from benchmarks.processes import processor_seconds
from benchmarks.report import print_table
from benchmarks.sleeping_service import OBJECT
from benchmarks.workplace import workplace
from benchmarks.world import WorldFailed
from restate_node.runtime.real.loop import run

CALL: Final = "processor time of a call"
CALLERS: Final = 16
CALLS_PER_CALLER: Final = 100
ROUNDS: Final = 5
QUERY_ROUNDS: Final = 21
_NEWEST: Final = "FROM sys_invocation ORDER BY created_at DESC LIMIT 50"
QUERIES: Final = {
    "newest 50, four columns": f"SELECT id, target, status, created_at {_NEWEST}",
    "newest 50, all columns": f"SELECT * {_NEWEST}",
    "counts by service and status": (
        "SELECT target_service_name, status, count(*) FROM sys_invocation GROUP BY 1, 2"
    ),
}

Costs = dict[str, float]
"""Milliseconds, by the name of the figure."""


@dataclass(frozen=True, slots=True)
class Figure:
    """One cost at the small and at the large size."""

    case: str
    name: str
    sizes: tuple[int, int]
    costs_ms: tuple[float, float]

    @property
    def exponent(self) -> float:
        return math.log(self.costs_ms[1] / self.costs_ms[0], self.sizes[1] / self.sizes[0])


# ---------------------------------------------------------------- cases


async def _invocations(directory: Path, size: int) -> Costs:
    async with _grown_node(directory, completed_invocation, size) as node:
        costs = {name: await _query_ms(node, query) for name, query in QUERIES.items()}
        return costs | {CALL: await _call_ms(node)}


async def _state(directory: Path, size: int) -> Costs:
    async with _grown_node(directory, state_row, size) as node:
        return {CALL: await _call_ms(node)}


async def _partitions(directory: Path, size: int) -> Costs:
    async with local_nodes(directory, count=1, partitions=size) as node:
        return {CALL: await _call_ms(node)}


async def _queues(directory: Path, size: int) -> Costs:
    return {
        f"head of {name}": await head_ms(directory / name, queue, size)
        for name, queue in QUEUES.items()
    }


CASES: Final[dict[str, Callable[[Path, int], Awaitable[Costs]]]] = {
    "invocations": _invocations,
    "state": _state,
    "partitions": _partitions,
    "queues": _queues,
}


@asynccontextmanager
async def _grown_node(directory: Path, history: History, size: int) -> AsyncIterator[LocalNodes]:
    async with local_nodes(directory, count=1) as node:
        await _query_ms(node, "SELECT count(*) FROM state")  # waits until each partition is led
        await node.stop()
        await add_history(directory / node.places[0].name, PARTITIONS, history, size)
        node.start()
        await node.first_calls()
        yield node


async def _call_ms(node: LocalNodes) -> float:
    """Of the node, for calls to different objects."""

    async def call(caller: int) -> None:
        with closing(Caller(node.places[0].ingress_port)) as client:
            for number in range(CALLS_PER_CALLER):
                await _post(client, f"/{OBJECT}/{caller}-{number}/nap", b"")

    rounds_s: list[float] = []
    for _ in range(ROUNDS):
        before_s = processor_seconds(node.process_ids)
        await asyncio.gather(*map(call, range(CALLERS)))
        rounds_s.append(processor_seconds(node.process_ids) - before_s)
    return median(rounds_s) * 1000 / (CALLERS * CALLS_PER_CALLER)


async def _query_ms(node: LocalNodes, query: str) -> float:
    """Until the client has the answer."""
    rounds_s: list[float] = []
    with closing(Caller(node.places[0].admin_port)) as client:
        for _ in range(QUERY_ROUNDS):
            began_s = perf_counter()
            await _post(client, "/query", json.dumps({"query": query}).encode())
            rounds_s.append(perf_counter() - began_s)
    return median(rounds_s) * 1000


async def _post(client: Caller, path: str, body: bytes) -> None:
    status, answer = await client.post(path, body)
    if status != 200:
        raise WorldFailed(f"{path} answered {status}: {answer[:200].decode(errors='replace')}")


# ---------------------------------------------------------------- command


async def measure(cases: Sequence[str], items: int, directory: Path) -> list[Figure]:
    """Each case at both sizes, with new data."""
    figures: list[Figure] = []
    for case in cases:
        sizes = (PARTITIONS, 10 * PARTITIONS) if case == "partitions" else (items // 100, items)
        costs: list[Costs] = []
        for size in sizes:
            print(f"{case}: {size:,}", file=sys.stderr)
            with workplace(case, directory / f"{case}-{size}", keep=False) as home:
                costs.append(await CASES[case](home, size))
        small, large = costs
        figures += [Figure(case, name, sizes, (small[name], large[name])) for name in small]
    return figures


def as_table(figures: Sequence[Figure]) -> Table:
    """One line per figure."""
    table = Table(title="growth on one node", caption=" · ".join(host_facts().values()))
    for name in ("case", "figure", "sizes", "ms", "exponent", "floor"):
        table.add_column(name, justify="left" if name in ("case", "figure") else "right")
    for figure in figures:
        sizes = " → ".join(f"{size:,}" for size in figure.sizes)
        costs = " → ".join(f"{cost:.3g}" for cost in figure.costs_ms)
        floor = "< 50 ms" if figure.name in QUERIES else "exponent ≤ 0.05"
        table.add_row(figure.case, figure.name, sizes, costs, f"{figure.exponent:.2f}", floor)
    return table


def main(argv: Sequence[str] | None = None) -> int:
    """Entry point; returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.growth",
        description="Nodes are started on this machine and removed afterwards.",
    )
    add = parser.add_argument
    add("--case", action="append", choices=CASES, help="only this one; repeatable")
    add("--items", type=int, default=1_000_000, help="the large size, 100 × the small (1000000)")
    add("--json", action="store_true", help="print JSON instead of a table")
    arguments = parser.parse_args(argv)
    if arguments.items < 100:
        parser.error("--items must be at least 100")
    try:
        with workplace("growth", None, keep=False) as directory:
            figures = run(measure(arguments.case or list(CASES), arguments.items, directory))
    except WorldFailed as error:
        print(f"growth benchmark: {error}", file=sys.stderr)
        return 1
    if arguments.json:
        found = [asdict(figure) | {"exponent": figure.exponent} for figure in figures]
        print(json.dumps({"host": host_facts(), "figures": found}, indent=2, ensure_ascii=False))
    else:
        print_table(as_table(figures))
    return 0


if __name__ == "__main__":
    sys.exit(main())

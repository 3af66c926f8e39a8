"""`python -m benchmarks.growth`: whether costs grow with what a node keeps.

Each figure is measured at two sizes. The exponent is that of cost ~ size: 0 is flat, 1 is linear.

An exponent of 0.05 is 12 % at ten times the size, and the speed of a shared machine varies by more.
So the nodes of both sizes run side by side, and get their calls in short, alternating rounds.

`--work` runs the cases of `benchmarks.growth`: one large piece of work, each size on a new node.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import math
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from statistics import fmean, median
from time import perf_counter
from typing import Final

from benchmarks.append.world import WorldFailed
from benchmarks.calls.grown_stores import (
    QUEUES,
    History,
    add_history,
    completed_invocation,
    head_ms,
    state_row,
)
from benchmarks.calls.http_caller import Caller
from benchmarks.calls.local_nodes import PARTITIONS, LocalNodes, local_nodes
from benchmarks.calls.sleeping_service import OBJECT
from benchmarks.common import markdown
from benchmarks.common.host import host_facts
from benchmarks.common.processes import processor_seconds
from benchmarks.common.workplace import workplace
from benchmarks.growth.bench import Cost, new_bench
from benchmarks.growth.cases import WORK, Work
from restate_node.runtime.real.loop import run

CALL: Final = "processor time of a call"
CALLERS: Final = 16
CALLS_PER_CALLER: Final = 25
WARM_UP_ROUNDS: Final = 4
CALLS_S: Final = 30.0
"""Two intervals of flushes, so that periodic work counts."""
ITEM: Final = "processor ms for each"
MEMORY: Final = "memory, MB"
QUERY_ROUNDS: Final = 21
_NEWEST: Final = "FROM sys_invocation ORDER BY created_at DESC LIMIT 50"
QUERIES: Final = {
    "newest 50, four columns": f"SELECT id, target, status, created_at {_NEWEST}",
    "newest 50, all columns": f"SELECT * {_NEWEST}",
    "counts by service and status": (
        "SELECT target_service_name, status, count(*) FROM sys_invocation GROUP BY 1, 2"
    ),
}

Costs = dict[str, tuple[float, float]]
"""The cost at both sizes, by the name of the figure. All but memory are milliseconds."""
StartNode = Callable[[Path, int], AbstractAsyncContextManager[LocalNodes]]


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

    def cells(self) -> dict[str, str]:
        return {
            "case": self.case,
            "sizes": " → ".join(f"{size:,}" for size in self.sizes),
            "figure": self.name,
            "ms": " → ".join(map(markdown.figure, self.costs_ms)),
            "exponent": f"{self.exponent:.2f}",
        }


# ---------------------------------------------------------------- cases


async def _on_nodes(
    start: StartNode, queries: dict[str, str], directory: Path, sizes: tuple[int, int]
) -> Costs:
    homes = [directory / str(size) for size in sizes]
    for home in homes:
        home.mkdir()
    async with start(homes[0], sizes[0]) as small, start(homes[1], sizes[1]) as large:
        costs = {
            name: (await _query_ms(small, query), await _query_ms(large, query))
            for name, query in queries.items()
        }
        return costs | {CALL: await _calls_ms(small, large)}


async def _queues(directory: Path, sizes: tuple[int, int]) -> Costs:
    costs: Costs = {}
    for name, queue in QUEUES.items():
        small, large = [await head_ms(directory / f"{name} {size}", queue, size) for size in sizes]
        costs[f"head of {name}"] = small, large
    return costs


@asynccontextmanager
async def _grown_node(history: History, directory: Path, size: int) -> AsyncIterator[LocalNodes]:
    async with local_nodes(directory, count=1) as node:
        await node.first_query()
        await node.stop()
        await add_history(directory / node.places[0].name, PARTITIONS, history, size)
        node.start()
        await node.first_calls()
        yield node


async def _large_work(work: Work, directory: Path, sizes: tuple[int, int]) -> Costs:
    found: list[Cost] = []
    for size in sizes:
        async with new_bench(directory / str(size)) as bench:
            found.append(await work.measure(bench, size))
    small, large = found
    return {
        ITEM: (small.item_ms, large.item_ms),
        MEMORY: (small.memory_mb, large.memory_mb),
        "other calls: p50 ms": (small.other_ms, large.other_ms),
        "the longest, ms": (small.other_ms_max, large.other_ms_max),
        "the same in processor ms": (small.other_processor_ms_max, large.other_processor_ms_max),
    }


CASES: Final[dict[str, Callable[[Path, tuple[int, int]], Awaitable[Costs]]]] = {
    "invocations": partial(_on_nodes, partial(_grown_node, completed_invocation), QUERIES),
    "state": partial(_on_nodes, partial(_grown_node, state_row), {}),
    "partitions": partial(_on_nodes, lambda home, size: local_nodes(home, 1, size), {}),
    "queues": _queues,
    **{name: partial(_large_work, work) for name, work in WORK.items()},
}


async def _calls_ms(small: LocalNodes, large: LocalNodes) -> tuple[float, float]:
    """The mean of all rounds, because a median would leave flushes out."""
    for turn in range(WARM_UP_ROUNDS):
        await asyncio.gather(_round_ms(small, turn), _round_ms(large, turn))
    small_ms, large_ms, due_s = list[float](), list[float](), perf_counter() + CALLS_S
    while perf_counter() < due_s:
        turn = len(small_ms) % WARM_UP_ROUNDS
        small_ms.append(await _round_ms(small, turn))
        large_ms.append(await _round_ms(large, turn))
    return fmean(small_ms), fmean(large_ms)


async def _round_ms(node: LocalNodes, turn: int) -> float:
    """The node's CPU time per call, for calls to different objects."""

    async def call(caller: int) -> None:
        with closing(Caller(node.places[0].ingress_port)) as client:
            for number in range(CALLS_PER_CALLER):
                await _post(client, f"/{OBJECT}/{turn}-{caller}-{number}/nap", b"")

    before_s = processor_seconds(node.process_ids)
    await asyncio.gather(*map(call, range(CALLERS)))
    return (processor_seconds(node.process_ids) - before_s) * 1000 / (CALLERS * CALLS_PER_CALLER)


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
    """Each case at both sizes, with new data. Prints its figures at once: a later one may fail."""
    figures: list[Figure] = []
    for case in cases:
        sizes = _sizes(case, items)
        print(f"{case}: {sizes[0]:,} and {sizes[1]:,}", file=sys.stderr)
        with workplace(case, directory / case, keep=False) as home:
            costs = await CASES[case](home, sizes)
        for name, costs_ms in costs.items():
            figures.append(Figure(case, name, sizes, costs_ms))
            print(f"  {name}: {figures[-1].cells()['ms']}", file=sys.stderr)
    return figures


def _sizes(case: str, items: int) -> tuple[int, int]:
    if case == "partitions":
        return PARTITIONS, 10 * PARTITIONS
    large = max(100, items // WORK[case].divisor) if case in WORK else items
    return large // 100, large


def as_markdown(figures: Sequence[Figure]) -> str:
    """A row for each figure of what a node keeps, and one for each large piece of work."""
    kept = [figure.cells() for figure in figures if figure.case not in WORK]
    work: dict[str, dict[str, str]] = {}
    for figure in (one for one in figures if one.case in WORK):
        cells = figure.cells()
        row = work.setdefault(figure.case, {"case": figure.case, "sizes": cells["sizes"]})
        exponent = f" ({cells['exponent']})" if figure.name in (ITEM, MEMORY) else ""
        row[figure.name] = cells["ms"] + exponent
    return "\n\n".join(markdown.markdown_table(rows) for rows in (kept, [*work.values()]) if rows)


def main(argv: Sequence[str] | None = None) -> int:
    """Entry point; returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.growth",
        description="Nodes are started on this machine and removed afterwards.",
    )
    add = parser.add_argument
    choose = parser.add_mutually_exclusive_group().add_argument
    choose("--case", action="append", choices=CASES, help="only this one; repeatable")
    choose("--work", action="store_true", help="large pieces of work, instead of large stores")
    add("--items", type=int, default=1_000_000, help="the large size, 100 × the small (1000000)")
    add("--json", action="store_true", help="print JSON instead of a table")
    arguments = parser.parse_args(argv)
    if arguments.items < 100:
        parser.error("--items must be at least 100")
    cases = arguments.case or [case for case in CASES if (case in WORK) == arguments.work]
    try:
        with workplace("growth", None, keep=False) as directory:
            figures = run(measure(cases, arguments.items, directory))
    except WorldFailed as error:
        print(f"growth benchmark: {error}", file=sys.stderr)
        return 1
    if arguments.json:
        found = [asdict(figure) | {"exponent": figure.exponent} for figure in figures]
        print(json.dumps({"host": host_facts(), "figures": found}, indent=2, ensure_ascii=False))
    else:
        print(as_markdown(figures))
    return 0

"""`python -m benchmarks.calls`: durable calls per second, and their latency.

Each round starts new nodes. With `--vs`, both servers run and take turns, and each ratio compares
two figures measured back to back. So a machine that becomes slower affects both sides.
"""

from __future__ import annotations

import argparse
import json
import shlex
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing
from dataclasses import asdict, dataclass, field
from pathlib import Path
from statistics import median
from typing import Final

from rich.table import Table

from benchmarks.appending.plot import Point, draw
from benchmarks.appending.report import print_table
from benchmarks.appending.world import WorldFailed
from benchmarks.calling.call_load import CallRound, call_for, caller_of
from benchmarks.calling.duplex_service import duplex_service
from benchmarks.calling.local_nodes import OUR_SERVER, local_nodes
from benchmarks.calling.sleeping_service import sleeping_service
from benchmarks.calling.workloads import WORKLOADS
from benchmarks.common import processes
from benchmarks.common.host import host_facts
from benchmarks.common.workplace import workplace
from restate_node.runtime.real.loop import run

WARM_UP_S: Final = 2.0
COLUMNS = {
    "calls_per_s": ("calls/s", ",.0f"),
    "p50_ms": ("p50 ms", ".2f"),
    "p99_ms": ("p99 ms", ".2f"),
    "processor_ms": ("processor ms per call", ".2f"),
}


@dataclass(frozen=True, slots=True)
class Case:
    """The rounds of both servers with one number of calls in flight."""

    in_flight: int
    ours: list[CallRound] = field(default_factory=list)
    theirs: list[CallRound] = field(default_factory=list)

    def rows(self) -> list[list[str]]:
        """A row for each server, and one for their ratios."""
        ours, theirs, ratios = [str(self.in_flight), "ours"], ["", "theirs"], ["", "ours / theirs"]
        for name, (_, form) in COLUMNS.items():
            left = [getattr(one, name) for one in self.ours]
            right = [getattr(one, name) for one in self.theirs]
            ours.append(_spread(left, form))
            theirs.append(_spread(right, form))
            ratios.append(_spread([a / b for a, b in zip(left, right, strict=False) if b], ".2f"))
        return [ours, theirs, ratios] if self.theirs else [ours]


def _spread(values: Sequence[float], form: str) -> str:
    if not any(values):
        return ""
    return f"{median(values):{form}} ({min(values):{form}}–{max(values):{form}})"


@asynccontextmanager
async def _server(
    arguments: argparse.Namespace, side: str, command: Sequence[str]
) -> AsyncIterator[tuple[str, Sequence[int]]]:
    """The ingress and the processes of a server that has the benchmark's service."""
    is_noop = arguments.workload == "noop"
    serve = sleeping_service if is_noop else duplex_service
    async with AsyncExitStack() as stack:
        uri = await stack.enter_async_context(serve(*processes.free_ports(1)))
        if side == "ours" and arguments.running:
            await _register(arguments.running[1], uri, is_noop)
            yield arguments.running[0], ()
            return
        directory = stack.enter_context(workplace("calls", None, keep=arguments.keep))
        starting = local_nodes(directory, arguments.nodes, command=command)
        nodes = await stack.enter_async_context(starting)
        if not is_noop:
            await _register(f"http://127.0.0.1:{nodes.places[0].admin_port}", uri, is_noop)
        yield f"http://127.0.0.1:{nodes.places[0].ingress_port}", nodes.process_ids


async def _register(admin: str, uri: str, is_http1: bool) -> None:
    body = json.dumps({"uri": uri, "use_http_11": is_http1}).encode()
    with closing(caller_of(admin)) as caller:
        status, answer = await caller.post("/deployments", body)
    if status not in (200, 201):
        raise WorldFailed(f"the registration got the status {status}: {answer[:200]!r}")


async def measure(arguments: argparse.Namespace) -> list[Case]:
    """Run all rounds, and print the progress."""
    cases = [Case(in_flight) for in_flight in arguments.in_flight]
    workload = WORKLOADS[arguments.workload]
    ours = (*OUR_SERVER, "--members", str(arguments.members))
    servers = {"ours": ours} | ({"theirs": arguments.vs} if arguments.vs else {})
    for number in range(1, arguments.rounds + 1):
        async with AsyncExitStack() as stack:
            running: list[tuple[str, str, Sequence[int]]] = []
            # The server that starts first also flushes its stores first. So the order changes.
            for side, command in list(servers.items())[:: 1 if number % 4 < 2 else -1]:
                ingress, process_ids = await stack.enter_async_context(
                    _server(arguments, side, command)
                )
                await call_for(WARM_UP_S, workload, ingress, max(arguments.in_flight))
                running.append((side, ingress, process_ids))
            running.sort()
            for case in cases:
                # The speed of a machine changes within seconds, so no start lies between a pair.
                for side, ingress, process_ids in running[:: 1 if number % 2 else -1]:
                    found = await call_for(
                        arguments.seconds, workload, ingress, case.in_flight, process_ids
                    )
                    getattr(case, side).append(found)
                    place = f"round {number}/{arguments.rounds}, {side}, {case.in_flight} in flight"
                    print(f"{place}: {found.calls_per_s:,.0f} calls/s", file=sys.stderr)
    return cases


def as_table(cases: Sequence[Case], workload: str = "noop") -> Table:
    """Medians, with the lowest and the highest round."""
    titles = ("in flight", "server", *(title for title, _ in COLUMNS.values()))
    table = Table(
        *titles, title=f"durable calls: {workload}", caption=" · ".join(host_facts().values())
    )
    for case in cases:
        for row in case.rows():
            table.add_row(*row)
    return table


def main(argv: Sequence[str] | None = None) -> int:
    """Entry point; returns the exit code."""
    parser = _parser()
    arguments = parser.parse_args(argv)
    counts = (*arguments.in_flight, arguments.nodes, arguments.members, arguments.rounds)
    if min(*counts, arguments.seconds) <= 0:
        parser.error("--in-flight, --nodes, --members, --rounds and --seconds must be above 0")
    if arguments.running and arguments.members > 1:
        parser.error("--members does not change a node that is --running")
    try:
        cases = run(measure(arguments))
    except (WorldFailed, OSError, EOFError) as error:
        print(f"calls benchmark: {str(error) or 'a call got no answer'}", file=sys.stderr)
        return 1
    if arguments.json:
        print(json.dumps({"host": host_facts(), "cases": [asdict(case) for case in cases]}))
    else:
        print_table(as_table(cases, arguments.workload))
    if arguments.plot:
        points = [
            Point(case.in_flight, median(one.calls_per_s for one in case.ours)) for case in cases
        ]
        picture = draw(points, host_facts()["processor"], counted="Calls", in_flight="calls")
        arguments.plot.write_text(picture, encoding="utf-8")
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.calls",
        description="Measures durable calls: their rate, their latency and their processor time.",
    )
    add = parser.add_argument
    add("--workload", choices=WORKLOADS, default="noop", help="what a call does (noop)")
    add("--nodes", type=int, default=1, help="nodes to start on this machine (1)")
    add("--members", type=int, default=1, help="members of each of our nodes (1)")
    add("--in-flight", type=int, nargs="+", default=[1, 16, 64, 256], help="(1 16 64 256)")
    add("--seconds", type=float, default=3, help="length of one measurement (3)")
    add("--rounds", type=int, default=3, help="the median of the rounds counts (3)")
    add("--running", nargs=2, metavar=("INGRESS", "ADMIN"), help="URLs of a node on this machine")
    add("--vs", type=shlex.split, metavar="COMMAND", help="another server, such as restate-server")
    add("--plot", type=Path, metavar="FILE", help="draw our rates as SVG")
    add("--keep", action="store_true", help="keep the data and logs of the nodes")
    add("--json", action="store_true", help="print all rounds as JSON instead of a table")
    return parser


if __name__ == "__main__":
    sys.exit(main())

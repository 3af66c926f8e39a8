"""`python -m benchmarks.calls`: durable calls per second, and their latency.

one workload    `calls.comparison`, with several numbers of calls in flight
--all           the same for each case of the manual's table
    --sdk           `calls.applications`: the real SDK, also beside DBOS
    --sdk --streams `calls.streaming`
    --sdk --vs celery `calls.jobs`

One process contains the callers and the services, and takes about a sixth of a core. The services
send the messages of an SDK over HTTP/2, but use no SDK, because an SDK would take more CPU time
than the server. All calls go to the first node.
"""

from __future__ import annotations

import argparse
import json
import shlex
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import asdict
from importlib.util import find_spec
from pathlib import Path
from statistics import median

from rich.table import Table

from benchmarks.append.plot import Point, draw
from benchmarks.append.report import print_table
from benchmarks.append.world import WorldFailed
from benchmarks.calls import applications, jobs, streaming
from benchmarks.calls.cases import COLUMNS, RESTART, Case, all_cases, as_markdown, others_shares
from benchmarks.calls.comparison import Comparison
from benchmarks.calls.local_nodes import PARTITIONS
from benchmarks.calls.postgres import Postgres, local_postgres
from benchmarks.calls.workloads import WORKLOADS
from benchmarks.common import other_load
from benchmarks.common.host import host_facts, host_line
from restate_node.runtime.real.loop import run

DBOS = ["dbos"]
CELERY = ["celery"]


def as_table(cases: Sequence[Case], workload: str = "noop") -> Table:
    """Medians, with the lowest and the highest round."""
    titles = ("in flight", "server", *(title for title, _ in COLUMNS.values()))
    caption = host_line(other_load.verdict(others_shares(cases)))
    table = Table(*titles, title=f"durable calls: {workload}", caption=caption)
    for case in cases:
        for row in case.rows():
            table.add_row(*row)
    return table


def main(argv: Sequence[str] | None = None) -> int:
    """Entry point; returns the exit code."""
    parser = _parser()
    arguments = parser.parse_args(argv)
    _check(parser, arguments)
    try:
        (_compare_applications if arguments.sdk else _compare_servers)(arguments)
    except (WorldFailed, OSError, EOFError) as error:
        print(f"calls benchmark: {str(error) or 'a call got no answer'}", file=sys.stderr)
        return 1
    return 0


def _check(parser: argparse.ArgumentParser, arguments: argparse.Namespace) -> None:
    for name in ("nodes", "members", "partitions", "rounds", "seconds"):
        if getattr(arguments, name) <= 0:
            parser.error(f"--{name} must be above 0")
    if min(arguments.in_flight or [1]) <= 0:
        parser.error("--in-flight must be above 0")
    if arguments.running and arguments.members > 1:
        parser.error("--members does not change a node that is --running")
    if arguments.sdk and arguments.vs not in (None, DBOS, CELERY):
        parser.error("--sdk compares only with Celery (--vs celery) or DBOS: give --vs dbos")
    for other, name in ((DBOS, "DBOS"), (CELERY, "Celery")):
        if arguments.vs == other and not arguments.sdk:
            parser.error(f"{name} is compared with the real SDK: add --sdk")
        if arguments.vs == other and find_spec(other[0]) is None:
            parser.error(
                f"{name} is not installed: pip install -c constraints.txt -e '.[{other[0]}]'"
            )
    if arguments.vs == CELERY and arguments.streams is not None:
        parser.error("Celery has no streams: omit --streams")
    if arguments.jobs is not None and not (arguments.vs == CELERY and arguments.jobs > 0):
        parser.error("--jobs needs --sdk --vs celery, and at least one job")
    if arguments.streams is not None and not (arguments.sdk and arguments.streams > 0):
        parser.error("--streams needs --sdk, and at least one agent")
    if arguments.postgres and arguments.vs != DBOS:
        parser.error("--postgres is the database of DBOS: add --sdk --vs dbos")
    if arguments.sdk or arguments.all is not None:
        fixed = ["workload", "nodes", "members", "in_flight", "running", "plot"]
        for name in [*fixed, "all", "partitions"] if arguments.sdk else fixed:
            if getattr(arguments, name) != parser.get_default(name):
                parser.error(f"a whole table has its own cases: omit --{name.replace('_', '-')}")


def _compare_applications(arguments: argparse.Namespace) -> None:
    from restate_node.tasks.guard import adopt_orphans

    adopt_orphans()  # Embedded nodes and PostgreSQL detach themselves, and are no other processes.
    others = other_load.OtherLoad()
    found, table = _measure_applications(arguments)
    # A database that the benchmark has not started would count as another process.
    shares = {"all rows": None if arguments.postgres else others.share()}
    content = {
        "host": host_facts(),
        "other_processes": other_load.as_json(shares),
        "set_ups": found,
    }
    print(json.dumps(content) if arguments.json else f"{table} · {other_load.verdict(shares)}")


def _measure_applications(arguments: argparse.Namespace) -> tuple[object, str]:
    """The rounds of each set-up, and their table."""
    if arguments.vs == CELERY:
        found = jobs.measure(arguments.jobs or jobs.JOBS, arguments.rounds, keep=arguments.keep)
        return found, jobs.as_markdown(found)
    with ExitStack() as stack:
        postgres = Postgres(arguments.postgres) if arguments.postgres else None
        if arguments.vs and not postgres:
            postgres = stack.enter_context(local_postgres())
        rounds, seconds = arguments.rounds, arguments.seconds
        if arguments.streams:
            found = streaming.measure(arguments.streams, rounds, seconds, postgres, arguments.keep)
        else:
            found = run(applications.measure(rounds, seconds, postgres, keep=arguments.keep))
    return found, (streaming if arguments.streams else applications).as_markdown(found)


def _compare_servers(arguments: argparse.Namespace) -> None:
    if arguments.all is None:
        chosen = {name: getattr(arguments, name) for name in ("workload", "nodes", "members")}
        cases = [Case(in_flight, **chosen) for in_flight in arguments.in_flight or (1, 16, 64, 256)]
    else:
        cases = [
            case for case in all_cases() if case.workload in arguments.all or not arguments.all
        ]
    comparison = Comparison(
        arguments.seconds, arguments.partitions, arguments.vs, arguments.running, arguments.keep
    )
    run(comparison.measure(cases, arguments.rounds))
    if arguments.json:
        others, found = other_load.as_json(others_shares(cases)), [asdict(case) for case in cases]
        print(json.dumps({"host": host_facts(), "other_processes": others, "cases": found}))
    elif arguments.all is None:
        print_table(as_table(cases, arguments.workload))
    else:
        print(as_markdown(cases))
    if arguments.plot:
        points = [
            Point(case.in_flight, median(one.calls_per_s for one in case.ours)) for case in cases
        ]
        caption = other_load.marked(host_facts()["processor"], others_shares(cases))
        picture = draw(points, caption, counted="Calls", in_flight="calls")
        arguments.plot.write_text(picture, encoding="utf-8")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.calls",
        description="Measures durable calls: their rate, their latency and their CPU time.",
    )
    add = parser.add_argument
    add(
        "--all",
        nargs="*",
        choices=[*WORKLOADS, RESTART],
        metavar="WORKLOAD",
        help="print the manual's table as Markdown: all its rows, or those of these workloads",
    )
    add("--sdk", action="store_true", help="print the table of applications on the Python SDK")
    add(
        "--streams",
        type=int,
        nargs="?",
        const=streaming.AGENTS,
        metavar="AGENTS",
        help=f"with --sdk: agents that stream words, in the place of calls ({streaming.AGENTS})",
    )
    add("--workload", choices=WORKLOADS, default="noop", help="what a call does (noop)")
    add("--nodes", type=int, default=1, help="nodes to start on this machine (1)")
    add("--members", type=int, default=1, help="members of each of our nodes (1)")
    add("--partitions", type=int, default=PARTITIONS, help=f"of both servers ({PARTITIONS})")
    add("--in-flight", type=int, nargs="+", help="(1 16 64 256)")
    add("--seconds", type=float, default=3, help="length of one measurement (3)")
    add("--rounds", type=int, default=3, help="the median of the rounds counts (3)")
    add("--running", nargs=2, metavar=("INGRESS", "ADMIN"), help="URLs of a node on this machine")
    add(
        "--vs", type=shlex.split, metavar="COMMAND", help="another server; with --sdk: dbos, celery"
    )
    add("--jobs", type=int, help=f"with --vs celery: the jobs of a round ({jobs.JOBS})")
    add("--postgres", metavar="URL", help="a database for DBOS (a new server on this machine)")
    add("--plot", type=Path, metavar="FILE", help="draw our rates as SVG")
    add("--keep", action="store_true", help="keep the data and logs of the nodes")
    add("--json", action="store_true", help="print all rounds as JSON instead of a table")
    return parser

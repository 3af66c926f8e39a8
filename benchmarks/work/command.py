"""`python -m benchmarks.work`: what a call costs a node, as counts that other load cannot change.

`counts.json` has the recorded counts for each version of Python. Tests compare with them.

The node's clock advances with each instruction that it executes. So a busy node batches as a real
one does, and two runs agree within 1 %. The counts are bytecode instructions, callbacks of the
loop, syncs, messages, and calls to stores and sockets. Callbacks and syncs cost CPU time without
instructions, so read all columns.
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import sys
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from itertools import product
from pathlib import Path
from typing import Final, TypeAlias

from benchmarks.append.world import WorldFailed
from benchmarks.common.markdown import figure, markdown_table
from benchmarks.common.workplace import workplace
from benchmarks.work.cases import NAMES, Case, Work, measure

RECORDED: Final = Path(__file__).with_name("counts.json")
PYTHON: Final = f"{sys.version_info.major}.{sys.version_info.minor}"
RISE_MAX: Final = 0.03
RISE_MIN: Final = 0.1
"""A smaller rise is no finding: a sync serves many calls, so one more is a large share."""

Counts: TypeAlias = Mapping[str, Mapping[str, float]]
"""By case, and by what is counted."""


def rises(recorded: Counts, found: Counts) -> Iterator[str]:
    """A line for each count that has risen too far, or was never recorded."""
    for case, counts in found.items():
        for name, now in counts.items():
            before = recorded.get(case, {}).get(name)
            if before is None:
                yield f"{case}: {name} are not recorded for Python {PYTHON}"
            elif now - before > max(before * RISE_MAX, RISE_MIN):
                yield f"{case}: {name} have risen from {figure(before)} to {figure(now)}"


def main(argv: Sequence[str] | None = None) -> int:
    """Entry point; returns the exit code."""
    parser = _parser()
    arguments = parser.parse_args(argv)
    if min(arguments.in_flight + arguments.partitions) <= 0:
        parser.error("--in-flight and --partitions must be above 0")
    chosen = product(arguments.workload, arguments.in_flight, arguments.partitions)
    try:
        works = {str(case): _measure_apart(case) for case in (Case(*one) for one in chosen)}
    except (WorldFailed, OSError) as error:
        print(f"work benchmark: {str(error) or 'a call got no answer'}", file=sys.stderr)
        return 1
    _print(works, arguments.functions)
    found = {case: work.counts for case, work in works.items()}
    versions = json.loads(RECORDED.read_text(encoding="utf-8"))
    if arguments.record:
        versions[PYTHON] = versions.get(PYTHON, {}) | found
        RECORDED.write_text(json.dumps(versions, indent=1) + "\n", encoding="utf-8")
    elif arguments.check and (lines := list(rises(versions.get(PYTHON, {}), found))):
        remedy = "lower them, or accept them with `python -m benchmarks.work --record`"
        print(*lines, remedy, sep="\n", file=sys.stderr)
        return 1
    return 0


def _measure_apart(case: Case) -> Work:
    """In a process of its own, so that no case depends on those before it."""
    with (
        workplace("work", None, keep=False) as directory,
        ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as process,
    ):
        return process.submit(measure, case, directory).result()


def _print(works: Mapping[str, Work], functions: int) -> None:
    rows = [
        {"one call": case} | {name: figure(count) for name, count in work.counts.items()}
        for case, work in works.items()
    ]
    print(markdown_table(rows))
    for case, work in works.items() if functions else ():
        print(f"\n{case}")
        for name, instructions in work.by_function.most_common(functions):
            print(f"{instructions:7,} {name}")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.work",
        description="Counts the instructions of a call, and its calls to stores and network.",
    )
    add = parser.add_argument
    add("--workload", nargs="+", choices=[*NAMES, "nine", "chain", "large"], default=NAMES)
    add("--in-flight", type=int, nargs="+", default=[1, 64], help="(1 64)")
    add("--partitions", type=int, nargs="+", default=[1, 24], help="(1 24)")
    add("--functions", type=int, default=0, metavar="N", help="also list the N costliest functions")
    either = parser.add_mutually_exclusive_group().add_argument
    either("--check", action="store_true", help="fail if a count is 3 %% above the recorded one")
    either("--record", action="store_true", help="record the counts for this version of Python")
    return parser

"""`python -m benchmarks.job_backlog`: how soon a job starts after a deploy, behind a backlog.

This process enqueues the backlog on an embedded node. Each round then stops the worker, enqueues a
job of another task, and starts a worker of a new version. The time includes that worker's start.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections.abc import Sequence
from pathlib import Path
from time import perf_counter, sleep
from typing import Final

import psutil

import restate_node
from benchmarks.common import processes
from benchmarks.common.markdown import figure, markdown_table
from benchmarks.common.workplace import workplace

SENDS_AT_ONCE: Final = 200
WITHIN_S: Final = 600.0
jobs = restate_node.Tasks("Jobs")


@jobs.task
def mail() -> None:
    sleep(1)


@jobs.task
def reset_password() -> None: ...


async def _enqueue(count: int) -> None:
    numbers = iter(range(count))

    async def send() -> None:
        for _ in numbers:
            await mail.adelay()

    await asyncio.gather(*(send() for _ in range(SENDS_AT_ONCE)))


def _deploy(home: Path, version: int) -> float:
    """The seconds from the start of a worker until the result of a job that has waited for it."""
    command = [sys.executable, "-m", "restate_node", "worker", "benchmarks.job_backlog:jobs"]
    command += [f"--data-dir={home / 'data'}", f"--version=v{version}"]
    job, began_s = reset_password.delay(), perf_counter()
    worker = processes.start_program(command, home / "log")
    try:
        job.result(WITHIN_S)
        return perf_counter() - began_s
    finally:
        processes.stop([worker])


def main(argv: Sequence[str] | None = None) -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.job_backlog",
        description="Measures how soon a job starts after a deploy, behind another task's backlog.",
    )
    parser.add_argument("--jobs", type=int, default=100_000, help="in the backlog (100000)")
    parser.add_argument("--rounds", type=int, default=3, help="(3)")
    arguments = parser.parse_args(argv)
    if min(arguments.jobs, arguments.rounds) <= 0:
        parser.error("--jobs and --rounds must be above 0")
    rows: list[dict[str, str]] = []
    versions = iter(range(2 * arguments.rounds))
    with workplace("backlog", None, keep=False) as home:
        with restate_node.embedded(None, home / "data") as node:
            for count in (0, arguments.jobs):
                asyncio.run(_enqueue(count))
                times = [figure(_deploy(home, next(versions))) for _ in range(arguments.rounds)]
                rows.append({"waiting jobs": f"{count:,}", "s for each deploy": ", ".join(times)})
            server = psutil.Process(node.pid)
        psutil.wait_procs([server], WITHIN_S)
    print(markdown_table(rows))


if __name__ == "__main__":
    main()

"""Measures short jobs: `Tasks` on an embedded node, and in turns Celery on Redis.

Each set-up has a server, a worker with its default options, and `job_caller`. Both sync each write,
keep results, and run a job again if its worker dies.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from statistics import median
from typing import Final

import psutil

from benchmarks.append.world import WorldFailed
from benchmarks.calls.applications import Rounds
from benchmarks.common import processes
from benchmarks.common.markdown import figure, markdown_table, ratios
from benchmarks.common.workplace import workplace

JOBS: Final = 2000
TASKS: Final = {
    "plain": "two numbers",
    "rows": "100 rows",
    "limited": "time limit",
    "reused": "time limit, `reuse_process`",
}
OURS: Final = "Tasks on an embedded node"
CELERY: Final = "Celery on Redis"
COLUMNS: Final = {
    "jobs_per_s": "jobs/s, one caller",
    "threads_jobs_per_s": "jobs/s, 8 threads call",
    "p50_ms": "p50 ms to one result",
    "processor_ms": "CPU ms per job, one caller",
    "memory_mb": "memory together, MB",
}
MODULES: Final = {
    OURS: "benchmarks.calls.jobs_on_tasks",
    CELERY: "benchmarks.calls.jobs_on_celery",
}


def measure(jobs: int, rounds: int, *, keep: bool) -> Rounds:
    """Run all rounds, and print the progress. Raises WorldFailed."""
    if shutil.which("redis-server") is None:
        raise WorldFailed("redis-server is not on the PATH: install Redis")
    found: Rounds = defaultdict(lambda: defaultdict(list))
    for number, task in product(range(rounds), TASKS):
        for name in (OURS, CELERY)[:: -1 if number % 2 else 1]:
            with workplace("jobs", None, keep=keep) as home:
                for column, value in _round(name, task, home, jobs).items():
                    found[f"{name}: {task}"][column].append(value)
                    print(f"{name}: {task}: {COLUMNS[column]}: {figure(value)}", file=sys.stderr)
    return found


def _round(name: str, task: str, home: Path, jobs: int) -> dict[str, float]:
    module, log = MODULES[name], home / "log"
    os.environ["JOBS_HOME"] = str(home)
    if name == OURS:
        worker = ["restate_node", "worker", f"{module}:jobs", "--data-dir", str(home / "data")]
        commands = [[sys.executable, "-m", *worker]]
    else:
        redis = [
            "redis-server",
            "--port",
            "0",
            "--unixsocket",
            str(home / "redis"),
            "--dir",
            str(home),
        ]
        redis += ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
        commands = [redis, [sys.executable, "-m", "celery", "--app", module, "worker"]]
    with ExitStack() as stack:
        for command in commands:
            stack.callback(processes.stop, [processes.start_program(command, log)])
        caller = [sys.executable, "-m", "benchmarks.calls.job_caller", module, task, str(jobs)]
        done = subprocess.run(caller, capture_output=True, text=True)
        if done.returncode:
            raise WorldFailed(f"{name}: {done.stderr.strip().rpartition(chr(10))[2]}")
        figures, started = json.loads(done.stdout)
        servers = [psutil.Process(pid) for pid in started]
    psutil.wait_procs(servers, processes.STOP_WITHIN_S)  # An embedded node ends by itself.
    return figures


def as_markdown(found: Rounds) -> str:
    """Medians, and then the ratios of each round."""
    rows: list[dict[str, str]] = []
    for task, job in TASKS.items():
        ours, theirs = found[f"{OURS}: {task}"], found[f"{CELERY}: {task}"]
        for name, values in ((OURS, ours), (CELERY, theirs)):
            cells = {title: figure(median(values[key])) for key, title in COLUMNS.items()}
            rows.append({"job": job, "set-up": name} | cells)
        cells = {title: ratios(ours[key], theirs[key]) for key, title in COLUMNS.items()}
        rows.append({"job": job, "set-up": "Tasks / Celery"} | cells)
    return markdown_table(rows)

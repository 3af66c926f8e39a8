"""Measures streams: on an embedded node, and in turns DBOS on PostgreSQL.

Each round runs `streaming_application` once for each, on new data.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack
from statistics import median
from typing import Final

from benchmarks.append.world import WorldFailed
from benchmarks.calls.applications import EMBEDDED, Rounds
from benchmarks.calls.postgres import Postgres
from benchmarks.calls.streaming_application import WAITING_PER_AGENT
from benchmarks.common.markdown import figure, markdown_table
from benchmarks.common.workplace import workplace

AGENTS: Final = 200
COLUMNS: Final = {
    "first_ms": "first word, one agent, ms",
    "p50_ms": "all agents: p50 ms",
    "p99_ms": "p99 ms",
    "words_per_s": "words/s",
    "server_cores": "cores of the node or the database",
    "own_cores": "cores of the application",
    "waiting_mb": f"{WAITING_PER_AGENT} waiting readers for each agent, with their calls, MB",
}


def measure(
    agents: int, rounds: int, seconds: float, postgres: Postgres | None, keep: bool
) -> Rounds:
    """Run all rounds. Raises WorldFailed."""
    found: Rounds = defaultdict(lambda: defaultdict(list))
    program = [sys.executable, "-m", "benchmarks.calls.streaming_application"]
    for _ in range(rounds):
        with ExitStack() as stack:
            home = stack.enter_context(workplace("streams", None, keep=keep))
            forms = {EMBEDDED: ["embedded", str(home / "node")]}
            if postgres is not None:
                schema = stack.enter_context(postgres.new_schema())
                forms["DBOS"] = ["dbos", postgres.url, schema, *map(str, postgres.process_ids)]
            for name, form in forms.items():
                command = [*program, str(agents), str(seconds), *form]
                done = subprocess.run(command, capture_output=True, text=True)
                if done.returncode:
                    raise WorldFailed(f"{name} ended: {' '.join(done.stderr.splitlines()[-1:])}")
                for column, value in json.loads(done.stdout).items():
                    found[name][column].append(value)
    return found


def as_markdown(found: Rounds) -> str:
    """Medians."""
    return markdown_table(
        [
            {"set-up": name}
            | {
                title: figure(median(values[key])) if key in values else ""
                for key, title in COLUMNS.items()
            }
            for name, values in found.items()
        ]
    )

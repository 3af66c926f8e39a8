"""The benchmark of the work that one node does for a cluster."""

from __future__ import annotations

import subprocess
import sys

import pytest

from benchmarks.bottlenecks import Cost, Used


def test_a_row() -> None:
    """Goal: times for one item, and a rate with two digits. How: 1,000 items in 0.75 s."""
    used = Used(1.0, 0.5) - Used(0.25, 0.25)
    assert Cost("work", "item", 1000, used).row() == "| work | item | 750 | 250 | 1,300 |"


@pytest.mark.slow
@pytest.mark.process
def test_a_small_run() -> None:
    """Goal: the benchmark runs as the manual shows. How: few calls."""
    command = [sys.executable, "-m", "benchmarks.bottlenecks", "--calls", "800"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    rows = [line.split(" | ") for line in done.stdout.splitlines() if line.startswith("| ")]
    assert [len(row) for row in rows] == [5] * 7

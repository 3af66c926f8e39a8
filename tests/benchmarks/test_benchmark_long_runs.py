"""The benchmarks of sustained calls and of large data."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from benchmarks.sustained import as_markdown


def output_of(*arguments: str) -> str:
    done = subprocess.run([sys.executable, "-m", *arguments], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_the_ratio_is_that_of_the_last_third() -> None:
    """Goal: a cheap start does not flatter. How: our cost rises, and theirs stays."""
    table = as_markdown([[{"cost": cost} for cost in (1, 1, 1, 1, 6, 10)], [{"cost": 2}] * 6])
    assert "| first | 1.00 / 2.00 |" in table and "| last third, ratio | 4.00 |" in table


@pytest.mark.slow
@pytest.mark.process
def test_a_short_sustained_run(tmp_path: Path) -> None:
    """Goal: each figure of both servers is measured and drawn."""
    plot, other = tmp_path / "plot.svg", f"{sys.executable} -m restate_node.node"
    arguments = ("--minutes", "0.1", "--rate", "20", "--vs", other, "--plot", str(plot), "--json")
    ours, theirs = json.loads(output_of("benchmarks.sustained", *arguments))["servers"].values()
    assert len(ours) == len(theirs) == 16 and any(one["CPU ms per call"] for one in theirs)
    lines = ElementTree.parse(plot).findall("{*}polyline")
    assert len(lines) == 2 * (len(ours[0]) + 1)


@pytest.mark.slow
@pytest.mark.process
def test_a_small_run_of_large_data() -> None:
    """Goal: the node finds the rows that were written for it, and its calls expire."""
    table = output_of("benchmarks.large_data", "--gigabytes", "0.02", "--seconds", "0.2")
    rows = {line.split(" | ")[0][2:]: line for line in table.splitlines()}
    assert rows["list: one key"].endswith("rows: 1 |")
    assert rows["list: newest invocations"].endswith("rows: 50 |")
    assert "expiry of a day's calls" in rows

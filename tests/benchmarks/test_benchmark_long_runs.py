"""The benchmarks of sustained calls and of large data."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from benchmarks.sustained import Round, as_markdown, median_round


def output_of(*arguments: str) -> str:
    done = subprocess.run([sys.executable, "-m", *arguments], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_the_ratio_is_that_of_the_last_third() -> None:
    """Goal: a cheap start does not flatter. How: our cost rises, and theirs stays."""
    servers = [[{"cost": cost} for cost in (1, 1, 1, 1, 6, 10)], [{"cost": 2}] * 6]
    table = as_markdown([Round(servers, {})])
    assert "| first | 1.00 / 2.00 |" in table and "| last third, ratio | 4.00 |" in table


def test_one_bad_minute_shows_apart() -> None:
    """Goal: it neither decides the ratio, nor is it hidden."""
    servers = [[{"p99 ms": ms} for ms in (*[10] * 7, 500, 20)], [{"p99 ms": 10}] * 9]
    table = as_markdown([Round(servers, {})])
    assert "| last third, ratio | 2.00 |" in table and "| worst | 500 / 10.0 |" in table


def test_the_median_of_the_rounds_counts() -> None:
    """Goal: one bad round decides nothing, and shows. How: three rounds, one of them disturbed."""
    rounds = [
        Round([[{"p99 ms": ours}] * 3, [{"p99 ms": theirs}] * 3], {"minute 1": share})
        for ours, theirs, share in ((30, 10, 0.01), (90, 45, 0.2), (20, 40, 0))
    ]
    *table, _, footer = as_markdown(rounds).splitlines()
    assert table[3:] == [
        "| last third | 30.0 / 40.0 |",
        "| range of 3 rounds | 20.0–90.0 / 10.0–45.0 |",
        "| last third, ratio | 2.00 |",
        "| range of 3 rounds | 0.50–3.00 |",
        "| worst | 30.0 / 40.0 |",
        "| range of 3 rounds | 20.0–90.0 / 10.0–45.0 |",
    ]
    assert "DISTURBED" in footer and footer.endswith("in: round 2, minute 1 (20.0 %)")
    assert median_round(rounds) is rounds[0]


@pytest.mark.slow
@pytest.mark.process
def test_an_interrupted_run_keeps_its_finished_rounds(tmp_path: Path) -> None:
    """Goal: an interruption costs one round at most. How: SIGTERM in the third round."""
    plot, data = tmp_path / "plot.svg", tmp_path / "data"
    command = [sys.executable, "-m", "benchmarks.sustained", "--minutes", "0.05", "--rate", "10"]
    command += ["--rounds", "99", "--plot", plot, "--directory", data]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as child:
        for wanted in ("round 1 of 99", "| last third |", "round 2 of 99", "minute | p50"):
            assert any(line.startswith(wanted) for line in child.stderr), wanted
        child.send_signal(signal.SIGTERM)
        printed, _ = child.communicate()
    assert child.returncode == 130 and "| range of " in printed
    assert plot.exists() and not data.exists()


@pytest.mark.slow
@pytest.mark.process
def test_a_short_sustained_run(tmp_path: Path) -> None:
    """Goal: each figure of both servers is measured and drawn."""
    plot, other = tmp_path / "plot.svg", f"{sys.executable} -m restate_node.node"
    arguments = ("--minutes", "0.1", "--rate", "20", "--vs", other, "--plot", str(plot), "--json")
    arguments += ("--objects",)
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

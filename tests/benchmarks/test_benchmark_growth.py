"""The benchmark of growth: its stores, and a small run of it."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.calls.grown_stores import add_history, completed_invocation
from benchmarks.growth.cases import WORK
from benchmarks.growth.command import ITEM, Figure, as_markdown
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.real.disk import RealDisk
from restate_node.types.ids import PartitionId


async def test_a_filled_store_has_its_invocations_in_the_index(tmp_path: Path) -> None:
    """Goal: queries are measured at the size that the table names. How: count them."""
    await add_history(tmp_path, 2, completed_invocation, 2101)
    store = await PartitionStore.open(RealDisk(tmp_path), PartitionId(0))
    try:
        assert store.index.is_complete
        assert store.index.size == 1051
    finally:
        await store.close()


def test_the_exponent() -> None:
    """Goal: ten times the cost at a hundred times the size is a square root."""
    assert round(Figure("", "", (10, 1000), (2.0, 20.0)).exponent, 6) == 0.5


def test_a_large_piece_of_work_has_one_row() -> None:
    """Goal: the tables can be pasted, also with very large and very small figures."""
    figures = [
        Figure("queues", "head", (10, 1000), (0.015, 0.015)),
        Figure("timers", ITEM, (1000, 100_000), (0.4, 0.4)),
        Figure("timers", "longest", (1000, 100_000), (54.8, 10_300)),
    ]
    lines = as_markdown(figures).splitlines()
    assert "| queues | 10 → 1,000 | head | 0.015 → 0.015 | 0.00 |" in lines
    assert "| timers | 1,000 → 100,000 | 0.40 → 0.40 (0.00) | 54.8 → 10,300 |" in lines


@pytest.mark.slow
@pytest.mark.process
def test_a_small_run_of_each_piece_of_work() -> None:
    """Goal: each case reaches its end. How: the smallest sizes."""
    command = [sys.executable, "-m", "benchmarks.growth", "--work", "--items", "100"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=900)
    assert done.returncode == 0, done.stderr
    assert [line.split()[1] for line in done.stdout.splitlines()[2:-2]] == list(WORK)


@pytest.mark.slow
@pytest.mark.process
def test_a_small_run() -> None:
    """Goal: the benchmark runs as its page shows. How: few items."""
    command = [sys.executable, "-m", "benchmarks.growth", "--items", "1000", "--json"]
    cases = ["--case", "invocations", "--case", "queues"]
    done = subprocess.run([*command, *cases], capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    assert [figure["sizes"] for figure in json.loads(done.stdout)["figures"]] == [[10, 1000]] * 7

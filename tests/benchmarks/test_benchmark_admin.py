"""The benchmark of SQL queries and bulk actions."""

from __future__ import annotations

import subprocess
import sys

import pytest

from benchmarks.admin import QUERIES, VARYING, Sample, as_markdown, check_equal
from benchmarks.append.world import WorldFailed


@pytest.mark.parametrize(
    "theirs",
    [[], [{"n": 2, VARYING: "PT1S"}], [{"n": 1}], [{"n": 1, VARYING: "PT1S"}] * 2],
    ids=["no row", "another value", "a null", "a further row"],
)
def test_different_answers_fail_the_run(theirs: list[dict[str, object]]) -> None:
    """Goal: no figure is printed for a wrong answer. Only durations may differ."""
    ours = [{"n": 1, VARYING: "PT1S"}]
    check_equal("select", [ours, [{"n": 1, VARYING: "PT2S"}]])
    with pytest.raises(WorldFailed, match="the answers differ"):
        check_equal("select", [ours, theirs])


def test_the_ratio_is_that_of_cpu_time() -> None:
    """Goal: pairs are ours / theirs, and a row without CPU time has no ratio."""
    ours = {"scan": [Sample(400, 200, 0)], "p99": [Sample(12, 0, 0)]}
    theirs = {"scan": [Sample(100, 400, 0)], "p99": [Sample(24, 0, 0)]}
    assert as_markdown([ours, theirs]).splitlines()[2:4] == [
        "| scan | 400 / 100 | 200 / 400 | 0.50 (0.50–0.50) |",
        "| p99 | 12.0 / 24.0 |  |  |",
    ]


@pytest.mark.slow
@pytest.mark.process
def test_a_short_run() -> None:
    """Goal: each row is measured on both servers, which answer alike. How: few invocations."""
    command = [sys.executable, "-m", "benchmarks.admin", "--rounds", "1", "--seconds", "0.1"]
    command += ["--invocations", "100", "--keys", "10", "--bulk", "10"]
    command += ["--vs", f"{sys.executable} -m restate_node.node"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    assert sum(" / " in line for line in done.stdout.splitlines()[2:-1]) == len(QUERIES) + 3

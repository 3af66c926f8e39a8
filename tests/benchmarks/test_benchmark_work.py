"""A call costs no more than what is recorded."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from benchmarks.work.command import PYTHON, RECORDED, rises
from tests.conventions.sources import ROOT

VERSIONS = json.loads(RECORDED.read_text())
QUICK = ("--workload", "object", "--in-flight", "64", "--partitions", "24")


@pytest.mark.parametrize(
    ("before", "now", "lines"),
    [
        ({"instructions": 1000}, {"instructions": 1030}, []),
        ({"instructions": 1000}, {"instructions": 500}, []),
        ({"instructions": 1000}, {"instructions": 1031}, ["have risen from 1,000 to 1,031"]),
        ({"syncs": 0.05}, {"syncs": 0.07}, []),
        ({"syncs": 0.11}, {"syncs": 0.46}, ["have risen from 0.11 to 0.46"]),
        ({}, {"syncs": 5}, [f"are not recorded for Python {PYTHON}"]),
    ],
)
def test_what_counts_as_a_rise(before: dict, now: dict, lines: list[str]) -> None:
    """Goal: the check fails above 3 %, and for a case without a record. How: a table."""
    (name,) = now
    assert list(rises({"a": before}, {"a": now})) == [f"a: {name} {line}" for line in lines]


@pytest.mark.parametrize("workload", ["object", "workflow"])
def test_partitions_share_their_fixed_costs(workload: str) -> None:
    """Goal: 24 partitions cost at most a fifth more than one. How: read the record."""
    assert VERSIONS
    for cases in VERSIONS.values():
        one, many = (cases[f"{workload}, 64 in flight, {n} partitions"] for n in (1, 24))
        assert many["instructions"] <= 1.2 * one["instructions"]


@pytest.mark.medium
@pytest.mark.process
@pytest.mark.needs("recorded-counts")
@pytest.mark.parametrize(
    "cases", [QUICK, pytest.param((), marks=pytest.mark.slow)], ids=["quick", "all"]
)
def test_no_count_has_risen(cases: tuple[str, ...]) -> None:
    """Goal: no change makes calls costlier unnoticed. How: count again."""
    command = [sys.executable, "-m", "benchmarks.work", "--check", *cases]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr

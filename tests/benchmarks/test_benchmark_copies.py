"""A byte of a large payload is copied and written no more often than the manual says."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from tests.conventions.sources import ROOT

COUNTS_MAX = {
    "calls of 100 kB, one node": {"copies in memory": 25.5, "bytes written": 3.35},
    "appends of 16 KiB, three nodes": {"copies in memory": 26.5, "bytes written": 6.3},
}


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.needs("cc")
@pytest.mark.skipif("sys.platform != 'linux'", reason="copies are counted only on Linux")
def test_no_count_has_risen() -> None:
    """Goal: no change adds a copy or a write of each payload unnoticed. How: count again."""
    command = [sys.executable, "-m", "benchmarks.copies", "--json"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    found = json.loads(done.stdout)
    for case, limits in COUNTS_MAX.items():
        assert found[case]["copies in memory"] > 3, "the counter does not see the copies"
        for name, limit in limits.items():
            assert found[case][name] <= limit, (case, name)

"""The benchmark of ingestion."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("client", ["frames", "grpcio"])
def test_a_small_run(client: str) -> None:
    """Goal: both clients deliver more than one window, and all records run."""
    command = [sys.executable, "-m", "benchmarks.ingestion", "--client", client, "--json"]
    command += ["--records", "300", "--size", "1000", "--partitions", "2"]
    figures = json.loads(subprocess.check_output(command, timeout=300))
    assert figures["accepted: records per second"] > figures["sustained: records per second"] > 0

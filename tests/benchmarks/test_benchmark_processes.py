"""What the benchmarks measure of processes."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from benchmarks.common.processes import processor_seconds

BUSY = "import time\nwhile time.process_time() < 0.3: pass"


@pytest.mark.process
@pytest.mark.skipif(sys.platform != "linux", reason="macOS reports no time of ended children")
def test_the_time_of_an_ended_child_counts() -> None:
    """Goal: a job that ends makes no difference negative. How: a busy child, between two reads."""
    before_s = processor_seconds([os.getpid()])
    subprocess.run([sys.executable, "-c", BUSY], check=True)
    assert processor_seconds([os.getpid()]) - before_s > 0.25

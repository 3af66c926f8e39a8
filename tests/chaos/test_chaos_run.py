"""`python -m tests.chaos` as a whole."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.process.node_processes import guarded

pytestmark = [pytest.mark.process, pytest.mark.slow]


def chaos(directory: Path, *arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        guarded([Path(sys.executable).name, "-m", "tests.chaos", "--seed", "1", *arguments]),
        cwd=Path(__file__).parents[2],
        env={"TMPDIR": str(directory)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def test_a_short_run(tmp_path: Path) -> None:
    """Goal: the harness works with today's commands. How: one fault, and the final checks."""
    with chaos(tmp_path, "--minutes", "0", "--fault", "wipe-node") as run:
        printed = run.communicate()[0]
    assert run.returncode == 0, printed
    assert re.search(
        r"faults: 1 wipe-node\ncalls: [1-9]\d* acknowledged, 0 lost, 0 doubled", printed
    )
    assert list(tmp_path.glob("chaos-*")) == []


def test_an_interrupted_run_leaves_no_process(tmp_path: Path) -> None:
    """Goal: Ctrl-C ends all nodes, and keeps the logs. How: interrupt while a node is paused."""
    with chaos(tmp_path, "--fault", "pause") as run:
        assert run.stdout is not None
        assert any("fault 1" in line for line in run.stdout)
        children = psutil.Process(run.pid).children(recursive=True)
        run.send_signal(signal.SIGINT)
        printed = run.stdout.read()
    assert (run.returncode, len(children) >= 3) == (130, True), printed
    assert "chaos interrupted (seed 1, logs in" in printed
    assert psutil.wait_procs(children, 10)[1] == []
    assert len(list(tmp_path.glob("chaos-*/node-*.log"))) == 3

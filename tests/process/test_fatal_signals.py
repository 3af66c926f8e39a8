"""A crash in native code leaves the stacks of Python in the log."""

from __future__ import annotations

import resource
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.process.node_processes import NodeProcess, end

pytestmark = pytest.mark.process


@pytest.mark.medium
def test_a_node_prints_its_stacks(tmp_path: Path) -> None:
    """Goal: the log says where it was. How: send it the signal."""
    node = NodeProcess(tmp_path, "node-1", ["default-num-partitions = 1"])
    try:
        node.start().wait_ready()
        resource.prlimit(node.running.pid, resource.RLIMIT_CORE, (0, 0))
        node.running.send_signal(signal.SIGSEGV)
        assert node.ended() == -signal.SIGSEGV
    finally:
        end([node])
    assert "real/loop.py" in node.log.read_text("utf-8").partition("Segmentation fault")[2]


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize(
    ("code", "is_enabled"),
    [
        ("from restate_node.tools.ctl.__main__ import main; main()", True),
        ("from restate_node.tools.ingest.script import main; main()", True),
        ("from restate_node import connect, embedded", False),
    ],
    ids=["restatectl", "restate-ingest", "application"],
)
def test_only_our_programs_enable_it(code: str, is_enabled: bool) -> None:
    """Goal: an application decides for itself. How: ask at the exit."""
    asking = "import atexit, faulthandler as f; atexit.register(lambda: print(f.is_enabled()))"
    command = [sys.executable, "-E", "-c", f"{asking}; {code}", "--version"]
    assert subprocess.check_output(command, text=True).split()[-1] == str(is_enabled)

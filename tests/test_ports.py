"""Tests that run side by side get different ports."""

from __future__ import annotations

import subprocess
import sys

from tests.conventions.sources import ROOT
from tests.ports import BLOCK_PORTS, BLOCKS, free_ports


def test_another_process_cannot_get_our_ports() -> None:
    """Goal: no collision under xdist. How: a process that tries only the block that we use."""
    first, second, third = free_ports(3)
    assert (second, third) == (first + 1, first + 2) and free_ports(1)[0] not in (first, third)
    block = first - first % BLOCK_PORTS
    assert block in BLOCKS
    code = f"from tests import ports; ports.BLOCKS = [{block}]; ports.free_ports(1)"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True)
    assert "all blocks of ports are claimed" in done.stderr

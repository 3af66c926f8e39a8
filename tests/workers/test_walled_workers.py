"""Real workers and real clusters: behind walls and under faults, and during an upgrade."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.process.released import ROOT

pytestmark = [pytest.mark.process, pytest.mark.slow]

NAMESPACES = ("--map-root-user", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")


@pytest.mark.needs("namespaces")
def test_releases_under_load_and_faults(tmp_path: Path) -> None:
    """Goal: nothing is lost or doubled, and exactly the misfits are paused. How: `walled_site`
    has three nodes and six workers, each in a network namespace.
    """
    program = [sys.executable, "-u", "-m", "tests.workers.walled_site", str(tmp_path)]
    assert not subprocess.call(["unshare", *NAMESPACES, *program], cwd=ROOT, timeout=900)

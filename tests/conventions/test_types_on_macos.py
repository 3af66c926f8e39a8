"""The package and the benchmarks use nothing of the standard library that macOS lacks."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from tests.conventions.sources import ROOT, everything, imported

OF_PLATFORM = re.compile(r"(os|time|socket|signal|select|resource|fcntl|mmap|errno|termios)\b")
"""Only these modules of the standard library differ between Linux and macOS."""


@pytest.mark.slow
def test_the_types_hold_on_macos() -> None:
    """Goal: no call exists only on Linux. How: pyright, on the files that could make one."""
    paths = [
        source.path
        for source in everything()
        if source.path.startswith(("restate_node/", "benchmarks/"))
        if any(OF_PLATFORM.match(name) for _, name in imported(source.tree))
    ]
    command = [sys.executable, "-m", "pyright", "--pythonplatform", "Darwin", *paths]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr

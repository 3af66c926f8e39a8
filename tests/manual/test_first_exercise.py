"""The first exercise of CONTRIBUTING.md."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from tests.conventions.sources import ROOT


def simulate(arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "restate_node.sim", *arguments.split()]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True)


@pytest.mark.slow
def test_a_checker_finds_the_bug() -> None:
    """Goal: a newcomer sees a violation, and can repeat it. How: the page's command, and the one
    that it prints, with and without the bug.
    """
    page = (ROOT / "CONTRIBUTING.md").read_text("utf-8")
    [arguments] = re.findall(r"restate_node\.sim ([^`]*--mutant[^`]*)`", page)
    found = simulate(arguments).stdout
    [replay] = re.findall(r"replay: python -m restate_node\.sim (.*)", found)
    assert re.findall(r"\w+ violated.*", found)[0] in simulate(replay).stdout
    assert simulate(re.sub(r"--mutant \S+", "", replay)).returncode == 0

"""The script of the CI, with stand-ins for the programs that it calls."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize(
    ("arguments", "is_omitted"), [(["test-medium"], True), (["test-long"], False), ([], False)]
)
def test_a_run_says_that_it_omits_the_power_loss(arguments: list[str], is_omitted: bool) -> None:
    """Goal: no run passes for a whole one if it is not. How: run it as a user other than root."""
    with tempfile.TemporaryDirectory() as directory:
        tree = Path(directory)
        for name in (".ci", ".venv/bin"):
            (tree / name).mkdir(parents=True)
        shutil.copy(ROOT / ".ci/run", tree / ".ci")
        for program in ("make", "python", "sudo"):
            (tree / ".venv/bin" / program).write_text("#!/bin/sh\n")
        for path in (tree, *tree.rglob("*")):
            path.chmod(0o755)
        ended = subprocess.run(
            [tree / ".ci/run", *arguments],
            env={"PATH": f"{tree}/.venv/bin:/usr/bin:/bin"},
            user="nobody" if os.geteuid() == 0 else None,
            cwd=tree,
            capture_output=True,
            text=True,
            check=True,
        )
    assert ("omits tests/process/test_power_loss.py" in ended.stderr) == is_omitted

"""The examples and user-level tests of the last release pass, unchanged, with today's package.

`test_public_api` compares names. These tests notice a changed default.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.process.released import ROOT, unpack_release

FILES = (".ci", "tests", "examples", "docs", "config", "benchmarks", "README.md", "pyproject.toml")
SUITES = {
    "examples": "examples tests/manual/test_examples.py",
    "guide": "tests/manual/test_guide*.py",
    "fixture": "tests/testing",
    "embedded": "tests/embedding/test_embedded_*.py tests/embedding/test_*_steps.py",
    "workers": "tests/workers/test_real_workers.py tests/workers/test_worker_*.py",
    "tasks": "tests/tasks",
    "restatectl": "tests/process/test_acting_on_many.py tests/access/test_token_commands.py",
    "manual": " ".join(
        f"tests/manual/test_{page}_page.py"
        for page in ("changing_code", "failures", "flow_control", "recipes", "schedules")
    ),
}
LEFT_OUT = {
    "test_an_installation_needs_no_checkout": "it builds with the release's project file",
    "test_whoever_does_not_use_it_is_left_alone": "it lists internal modules",
    "test_a_plain_script_stays_light": "it lists internal modules",
    "test_the_tables_are_complete": "the old manual cannot name what an internal enum has gained",
    "test_mixed_releases": "it unpacks another release, and this tree has no history",
}
"""With the reason. It is never that a user's program has broken."""
CHANGED: dict[str, str] = {}
"""The tests of a default that has changed on purpose. The changelog has the step for each."""


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("suite", SUITES)
def test_programs_of_the_release_still_work(tmp_path: Path, suite: str) -> None:
    """Goal: an upgrade breaks no program. How: the release's tree from git, with our package."""
    tree = unpack_release(tmp_path, paths=FILES)
    (tree / "restate_node").symlink_to(ROOT / "restate_node")
    paths = [sorted(tree.glob(pattern)) for pattern in SUITES[suite].split()]
    assert all(paths)
    command = [
        *(sys.executable, "-m", "pytest", "--tb=short", "-m", ""),
        *("-k", f"not ({' or '.join(LEFT_OUT | CHANGED)})"),
        *(path for found in paths for path in found),
    ]
    assert subprocess.run(command, cwd=tree).returncode == 0

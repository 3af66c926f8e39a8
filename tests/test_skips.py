"""A green run under `CI=true` has skipped nothing."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.prerequisites import ROOT

SKIPPING_TESTS = """
import pytest

@pytest.fixture
def broker(): pytest.importorskip("no_such_broker")

def test_passes(): pass
def test_call(): pytest.skip("no IPv6")
def test_fixture(broker): pass

@pytest.mark.skipif(True, reason="no IPv6")
def test_marker(): pass

@pytest.mark.xfail
def test_expected_failure(): assert False
"""
SKIPPING_MODULE = "import pytest; pytest.importorskip('no_such_broker')"


@pytest.mark.parametrize(
    ("ci", "code", "summary"),
    [("", 0, "1 passed, 4 skipped, 1 xfailed"), ("true", 1, "2 failed, 1 passed, 3 errors")],
)
def test_each_kind_of_skip(tmp_path: Path, ci: str, code: int, summary: str) -> None:
    """Goal: only the CI fails, and says why. How: run pytest on each way to skip."""
    (tmp_path / "test_tests.py").write_text(SKIPPING_TESTS)
    (tmp_path / "test_module.py").write_text(SKIPPING_MODULE)
    options = "-p", "tests.skips", "-rs", "--continue-on-collection-errors"
    variables = {"CI": ci, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options],
        cwd=tmp_path,
        env=os.environ | variables,
        capture_output=True,
        text=True,
    )
    assert (done.returncode, summary in done.stdout) == (code, True), done.stdout
    assert "no IPv6" in done.stdout and "no_such_broker" in done.stdout

"""A run of the medium tests collects less, and misses none of them."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.medium_files import ONLY_MEDIUM
from tests.prerequisites import ROOT

FILES = {
    "test_own.py": "import pytest; pytestmark = pytest.mark.medium\ndef test_own(): pass",
    "test_imported.py": "from test_own import pytestmark\ndef test_imported(): pass",
}


@pytest.mark.parametrize(
    ("selection", "code", "words"),
    [(ONLY_MEDIUM, 0, "1 passed"), ("not medium", 4, "test_imported.py has medium tests")],
)
def test_an_imported_marker(tmp_path: Path, selection: str, code: int, words: str) -> None:
    """Goal: the quick run reports a test that the medium run leaves out. How: run both."""
    for name, source in FILES.items():
        (tmp_path / name).write_text(source)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "tests.medium_files", "-m", selection],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
    )
    output = done.stdout + done.stderr
    assert (done.returncode, words in output) == (code, True), output


def test_only_the_first_cases_stay_medium(tmp_path: Path) -> None:
    """Goal: each case runs in one of the two targets. How: select each part of five cases."""
    (tmp_path / "test_cases.py").write_text(
        "import pytest\n@pytest.mark.medium\n@pytest.mark.slow_after(2)\n"
        "@pytest.mark.parametrize('n', range(5))\ndef test_case(n): pass"
    )
    variables = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    for selection, words in ((ONLY_MEDIUM, "2 passed, 3 deselected"), ("slow", "3 passed, 2 des")):
        command = [sys.executable, "-m", "pytest", "-p", "tests.medium_files", "-m", selection]
        done = subprocess.run(
            command, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True
        )
        assert words in done.stdout, done.stdout

"""The page of the fixture shows how users test services: its files run as a new user runs them."""

from __future__ import annotations

import asyncio
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conventions.sources import ROOT
from tests.embedding.embedded_nodes import end_node

PAGE = ROOT / "docs/building/test-fixture.md"
FILE = re.compile(r"```python\n# ([a-z_]+\.py)\n(.*?)```", re.DOTALL)
WITHIN_S = 120
ALONE = ("-p", "no:hypothesispytest", "-p", "no:asyncio", "-p", "no:cacheprovider")
"""A new user has no other plugins."""


def run(directory: Path, *arguments: str) -> str:
    """Run Python in that directory and return its output. It must succeed."""
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=WITHIN_S,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.slow
def test_what_the_page_shows(tmp_path: Path) -> None:
    """Goal: the first thing that users try works. How: its files, in an empty directory."""
    files = dict(FILE.findall(PAGE.read_text(encoding="utf-8")))
    assert list(files) == ["greeter.py", "test_greeter.py", "test_web.py", "month.py"]
    for name, text in files.items():
        (tmp_path / name).write_text(text, encoding="utf-8")
    reported = run(tmp_path, "-m", "pytest", "-q", "test_greeter.py", *ALONE)
    assert "8 passed" in reported
    assert run(tmp_path, "month.py") == "A month has passed, Ada\n"


@pytest.mark.slow
@pytest.mark.process
def test_the_test_of_a_route(tmp_path: Path) -> None:
    """Goal: it passes. How: run it on the application of the page that it links."""
    for page in (PAGE, PAGE.with_name("embedded.md")):
        for name, text in FILE.findall(page.read_text(encoding="utf-8")):
            (tmp_path / name).write_text(text, encoding="utf-8")
    assert "1 passed" in run(tmp_path, "-m", "pytest", "--basetemp=runs", "test_web.py", *ALONE)
    asyncio.run(end_node(tmp_path / "runs/test_sign_up0/restate-data"))

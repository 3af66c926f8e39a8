"""The mutation tool, and its lists of accepted survivors."""

from __future__ import annotations

import ast
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.mutation.area import read_areas
from tests.mutation.places import find_places

ROOT = Path(__file__).parents[2]
DRIVER = """
class Store:
    async def put(self, events, is_full=False, is_idle=False):
        if is_full:
            return
        if is_idle:
            return
        await self.sync(events)
        events.append("answered")
        await self.sync([])

    async def sync(self, events):
        events.append("synced")

    def drain(self, queue):
        while True:
            if not queue:
                break
            del queue[:1]
"""
TESTS = """
import asyncio
from driver import Store

def test_put():
    asyncio.run(Store().put(events := []))
    assert events == ["synced", "answered"]

def test_drain():
    Store().drain([1])
"""
OTHER_TESTS = """
import asyncio
from driver import Store

def test_full():
    asyncio.run(Store().put(events := [], is_full=True))
    assert not events
"""
AREA = """
modules = ["driver"]
tests = ["test_driver.py"]
survivors = [
  { PUT, fault = "skip", text = "is_full", test = "test_other.py::test_full" },
  { PUT, fault = "skip", text = "is_idle" },
  { PUT, fault = "skip", text = "is_gone" },
  { PUT, fault = "delay", text = "await self.sync(events)" },
]
""".replace("PUT", 'module = "driver", function = "Store.put", reason = "Only speed."')


def run_tool(directory: Path, tests: str) -> subprocess.CompletedProcess[str]:
    files = {"driver.py": DRIVER, "test_driver.py": tests, "test_other.py": OTHER_TESTS}
    for name, text in (files | {"store.toml": AREA, "pytest.ini": ""}).items():
        (directory / name).write_text(text)
    command = [sys.executable, "-m", "tests.mutation", "--areas", ".", "driver"]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True)


def test_places_are_named_by_function_and_text() -> None:
    """Goal: only equal texts need an ordinal. How: list the places of a small function."""
    source = "async def f():\n await a()\n await a()\n if b is None: return\n if b: raise c"
    assert [str(place) for place in find_places("m", ast.parse(source))] == [
        "m f: drop `await a()`",
        "m f: delay `await a()`",
        "m f: drop `await a()` #2",
        "m f: skip `b`",
    ]


@pytest.mark.parametrize("name", read_areas())
def test_each_accepted_survivor_names_a_place(name: str) -> None:
    """Goal: an edit of a driver updates its list. How: look for each entry in the source."""
    area = read_areas()[name]
    paths = {module: ROOT / f"{module.replace('.', '/')}.py" for module in area.modules}
    assert all(path.exists() for path in (*paths.values(), *map(ROOT.joinpath, area.tests)))
    listed = {survivor.place for survivor in area.survivors}
    assert len(listed) == len(area.survivors), "an entry is listed twice"
    for module in {place.module for place in listed}:
        listed -= find_places(module, ast.parse(paths[module].read_bytes())).keys()
    assert not listed


@pytest.mark.medium
def test_a_run_reports_each_difference_from_the_list(tmp_path: Path) -> None:
    """Goal: each verdict, also for a hang. How: run the tool on a small project."""
    ended = run_tool(tmp_path, TESTS)
    assert ended.stdout.splitlines()[:-1] == [
        "listed, but no longer exists: driver Store.put: skip `is_gone`",
        "listed, but caught by test_driver.py::test_put: "
        "driver Store.put: delay `await self.sync(events)`",
        "survived: driver Store.put: drop `await self.sync([])`",
        "store: 6 places, 3 caught, 1 caught elsewhere, 1 accepted, 1 survived",
    ]
    assert ended.returncode == 1
    assert (tmp_path / "driver.py").read_text() == DRIVER


@pytest.mark.medium
def test_a_run_needs_tests_that_pass(tmp_path: Path) -> None:
    """Goal: a broken test catches nothing. How: run the tool with one."""
    ended = run_tool(tmp_path, "def test_broken(): assert False")
    assert ended.returncode == 1
    assert "test_driver.py::test_broken fails without a fault" in ended.stderr

"""The oldest SDK for Python that the manual names, and one that is too old.
`test_newest_packages.py` runs the same tests with the newest one.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from restate_node.client.sdk.python_sdk import OLDEST
from tests.conventions.sources import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.process]

FIXTURE_AND_DEV = [
    "testing/test_calls.py",
    "testing/test_sdk_clock.py",
    "streams/test_text_that_counts.py",
    "tools/dev/test_dev_sessions.py::test_an_hour_of_work",
]
EMBEDDING = """
import asyncio, threading, restate
from restate_node.embedding import EmbeddingError, embedded

doors, entered = restate.VirtualObject("Doors"), threading.Event()

@doors.handler()
async def name(ctx: restate.ObjectContext, prefix: str) -> str:
    return await ctx.run_typed("name", lambda: prefix) + ctx.key()

@doors.handler()
async def stay(ctx: restate.ObjectContext) -> None:
    entered.set()
    await asyncio.Event().wait()

try:
    with embedded(restate.app([doors]), "data") as node:
        print(node.client.object_call(name, "Tür 1", "at "))
        node.client.object_send(stay, "hall", None)
        entered.wait()
except EmbeddingError as error:
    print(error)
"""
"""Its end cancels an attempt."""
OVER_HTTP = """
import restate_node
from restate.vm import VMWrapper

print(VMWrapper.sys_run.__module__)
"""
WITHIN_S = 300
"""A fault of an SDK may block the event loop."""


def python_with(release: str, directory: Path, *arguments: str | Path) -> str:
    """The output of a program that succeeds with this release before the installed one."""
    uv, sdk = Path(sys.executable).with_name("uv"), directory / "sdk"
    install = (uv, "pip", "install", "--quiet", "--python", sys.executable, "--no-deps")
    subprocess.run([*install, "--target", sdk, f"restate-sdk=={release}"], check=True)
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=directory,
        # The tests of a feature that this SDK lacks must skip themselves, also in the CI.
        env={**os.environ, "PYTHONPATH": str(sdk), "CI": ""},
        capture_output=True,
        text=True,
        timeout=WITHIN_S,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_oldest_sdk_works(tmp_path: Path) -> None:
    """Goal: it works with the fixture, streams and `dev`. How: tests of each, with it."""
    tests = (ROOT / "tests" / name for name in FIXTURE_AND_DEV)
    assert " passed" in python_with(OLDEST, tmp_path, "-m", "pytest", *tests)


@pytest.mark.parametrize(
    ("release", "printed"),
    [
        (OLDEST, "at Tür 1"),
        ("0.18.1", "restate-sdk 0.18.1 is too old: pip install 'restate-sdk[client]>=1.0.1'"),
    ],
    ids=["oldest", "older"],
)
def test_an_embedded_node(tmp_path: Path, release: str, printed: str) -> None:
    """Goal: it works, or one line says what to install. How: a program with each release."""
    assert python_with(release, tmp_path, "-c", EMBEDDING) == f"{printed}\n"


def test_an_older_sdk_is_left_alone(tmp_path: Path) -> None:
    """Goal: its services still work over HTTP. How: importing our package patches nothing."""
    assert python_with("0.18.1", tmp_path, "-c", OVER_HTTP) == "restate.vm\n"

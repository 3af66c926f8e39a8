"""The library within a debugger, a coverage run and a zip archive, and beside signal handlers."""

from __future__ import annotations

import asyncio
import shutil
import signal
from pathlib import Path

import pytest
import restate

import restate_node
from tests.embedding.embedded_nodes import END_S_MAX, ROOT, output_of, running
from tests.embedding.tally_app import new_app
from tests.ports import HOST, free_ports
from tests.waiting import until

pytestmark = pytest.mark.process

PROGRAM = """
import pathlib, sys, threading, time, restate, restate_node
jobs = restate.Service("Jobs")

def work():
    pathlib.Path("begun").touch()
    while sys.argv[1:] and not pathlib.Path("go").exists():
        time.sleep(0.02)
    pathlib.Path("ended").touch()

@jobs.handler()
async def run(ctx):
    await ctx.run_typed("work", work)

with restate_node.embedded(restate.app([jobs]), "data", stop_timeout_s=600) as node:
    node.client.service_call(run, None)
    if sys.argv[1:]:
        threading.Event().wait()
"""
ZIPPED = """
import sys
sys.path.insert(0, sys.argv[1])
from restate_node.client.connection import watchdog
from restate_node.client.host import helper_processes, reaper_client
assert ".zip" in reaper_client.PROGRAM
for file, *more in ([reaper_client.PROGRAM, "1"], [watchdog.__file__, "no number", "0"]):
    helper_processes.start_helper([*helper_processes.isolated(file), *more], stdin=-3).wait()
"""


@pytest.fixture
def home(directory: Path) -> Path:
    directory.with_name("main.py").write_text(PROGRAM)
    return directory.parent


@pytest.mark.slow
async def test_under_a_debugger_without_an_editor(home: Path) -> None:
    """Goal: the node starts. How: debugpy listens, and would take over each child."""
    listen = f"{HOST}:{free_ports(1)[0]}"
    command = "-Xfrozen_modules=off", "-m", "debugpy", "--listen", listen, "main.py"
    async with running(*command, cwd=home):
        await until((home / "ended").exists, END_S_MAX)


@pytest.mark.slow
async def test_under_the_signal_handler_of_coverage(home: Path) -> None:
    """Goal: the step gets its time, and the data is saved. How: SIGTERM, and wait for the log."""
    (home / ".coveragerc").write_text("[run]\nsigterm = true\ninclude = main.py\n")
    async with running("-m", "coverage", "run", "main.py", "wait", cwd=home) as process:
        await until((home / "begun").exists, END_S_MAX)
        process.terminate()
        async with asyncio.timeout(END_S_MAX):
            line = await process.stdout.readuntil(b"`restate-node worker`")
            (home / "go").touch()
            assert await process.wait() == -signal.SIGTERM
    assert b"a step delays the end of this process (inv_" in line
    assert (home / "ended").exists() and (home / ".coverage").exists()


@pytest.mark.slow
async def test_helpers_start_from_a_zip_archive(tmp_path: Path) -> None:
    """Goal: both run. How: the reaper ends quietly, and the watchdog fails at a bad argument."""
    archive = shutil.make_archive(str(tmp_path / "app"), "zip", ROOT, "restate_node")
    code, printed = await output_of("-c", ZIPPED, archive, cwd=tmp_path)
    assert (code, printed.count("Traceback")) == (0, 1) and "'no number'" in printed


@pytest.mark.medium
def test_a_block_leaves_the_handlers_of_the_program(directory: Path) -> None:
    """Goal: `signal.getsignal` returns them. How: ask within the blocking form."""

    def handle(*_) -> None:
        pass

    former = {number: signal.signal(number, handle) for number in (signal.SIGTERM, signal.SIGINT)}
    try:
        with restate_node.embedded(new_app(), directory, version="1"):
            assert set(map(signal.getsignal, former)) == {handle}
    finally:
        for number, handler in former.items():
            signal.signal(number, handler)


@pytest.mark.medium
async def test_a_trace_continues_through_calls(directory: Path) -> None:
    """Goal: without a tracing endpoint, but not through a send. How: handlers report the header."""
    shop, seen = restate.Service("Shop"), {}
    parent = f"00-{'a' * 32}-{'b' * 16}-01"

    @shop.handler()
    async def order(ctx, depth: int):
        seen[depth] = ctx.request().attempt_headers.get("traceparent")
        if depth < 2:
            await ctx.service_call(order, depth + 1)
        elif depth == 2:
            ctx.service_send(order, 3)

    async with restate_node.embedded(restate.app([shop]), directory, version="1") as node:
        await node.client.service_call(order, 0, headers={"traceparent": parent})
        await node.idle()
    assert seen == {0: parent, 1: parent, 2: parent, 3: None}

"""A stop signal to a worker's whole group, and what it means for the errors of steps."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest
import restate

import restate_node
from tests.embedding.embedded_nodes import END_S_MAX, output_of, running
from tests.embedding.test_worker_of_directory import WORKER, read_until
from tests.waiting import until, whole_lines

pytestmark = pytest.mark.process

ASKING = """
import os, signal, time
from restate_node.client.host.witness_client import WITNESS

signal.signal(signal.SIGINT, lambda *_: None)
signal.signal(signal.SIGTERM, lambda *_: None)
WITNESS.start()
for number in (signal.SIGINT, signal.SIGTERM) * 50:
    before_s = time.monotonic()
    os.kill(os.getpid(), number)
    assert WITNESS.last_signal_s() < before_s
    os.killpg(0, number)
    assert WITNESS.last_signal_s() >= before_s
"""
AS_UWSGI = """
import signal
from restate_node.client.host.witness_client import WITNESS

signal.signal(signal.SIGTERM, signal.SIG_IGN)
WITNESS.start()
"""


@pytest.mark.parametrize(
    "patch",
    ["", "from gevent import monkey; monkey.patch_all()", AS_UWSGI],
    ids=["plain", "gevent", "uWSGI"],
)
async def test_the_witness_is_never_late(patch: str) -> None:
    """Goal: it knows a signal to the group, and no other. How: ask right after each signal."""
    assert await output_of("-c", patch + ASKING) == (0, "")


STEPS = """
import os, pathlib, subprocess, time, restate
from concurrent.futures import ThreadPoolExecutor

jobs = restate.Service("Jobs")

def work(how):
    is_first = not os.path.exists("go")
    command = f"echo {how} >> begun; exec sleep {600 * is_first}"
    if how == "no child":
        print(how, file=open("begun", "a"), flush=True)
        while not os.path.exists("go"):
            time.sleep(0.05)
        raise restate.TerminalError("card declined")
    if how == "own thread":
        code = ThreadPoolExecutor().submit(subprocess.call, command, shell=True).result()
    else:
        code = os.system(command) if how == "system" else subprocess.call(command, shell=True)
    if code:
        raise restate.TerminalError("the document is corrupt")

@jobs.handler()
async def run(ctx, how: str):
    await ctx.run_typed("work", work, restate.RunOptions(max_attempts=1), how)

app = restate.app([jobs])
"""


@pytest.mark.medium
@pytest.mark.parametrize("ways", [("no child", "subprocess", "system"), ("own thread",)], ids=len)
async def test_a_terminal_error_after_a_signal(directory: Path, ways: tuple[str, ...]) -> None:
    """Goal: it interrupts a step with a subprocess, and fails any other. How: signal the group."""
    home, ids = directory.parent, {}
    (home / "jobs.py").write_text(STEPS)
    (begun := home / "begun").touch()
    worker = *WORKER, "jobs:app", "--data-dir", directory
    async with restate_node.embedded(None, directory) as node:
        async with running(*worker, cwd=home) as first:
            await read_until(first, b"serving")
            for how in ways:
                ids[how] = (await node.request("POST", "/Jobs/run/send", how))["invocationId"]
                await until(lambda: len(whole_lines(begun)) == len(ids), END_S_MAX)
            os.killpg(first.pid, signal.SIGTERM)
            (home / "go").touch()
            assert await first.wait() == 0
        async with running(*worker, cwd=home):
            for how, invocation in ids.items():
                if how == "no child":
                    with pytest.raises(restate.HttpError, match="declined"):
                        await node.result(invocation, END_S_MAX)
                else:
                    assert await node.result(invocation, END_S_MAX) is None
    assert sorted(whole_lines(begun)) == sorted([*ways, *set(ways) - {"no child"}])

"""`restate-node worker --data-dir` runs the handlers of an embedded node."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
from functools import partial
from pathlib import Path

import pytest
import restate

import restate_node
from restate_node.client.connection import local_dialer
from restate_node.embedding import ConfigurationError
from tests.embedding.embedded_nodes import END_S_MAX, fetch, node_has_ended, output_of, running
from tests.ports import free_ports
from tests.waiting import until

pytestmark = pytest.mark.process

JOBS = """
import logging.config, os, pathlib, subprocess, restate

console = {"console": {"class": "logging.StreamHandler"}}
logging.config.dictConfig({"version": 1, "handlers": console, "root": {"handlers": ["console"]}})
jobs = restate.Service("Jobs")

@jobs.handler()
async def pid(ctx):
    return os.getpid()

def encode():
    with open("begun", "a") as file:
        file.write(".")
    if not os.path.exists("go"):
        subprocess.run("touch child; exec sleep 600", shell=True, check=True)

@jobs.handler()
async def video(ctx):
    await ctx.run_typed("encode", encode, restate.RunOptions(max_attempts=1))

@jobs.handler()
async def upload(ctx):
    command = "printf . >> begun; until [ -e go ]; do sleep 0.1; done; sleep 4"
    return await ctx.run_typed("upload", lambda: subprocess.call(command, shell=True))

@jobs.handler()
async def mail(ctx):
    await ctx.run_typed("mail", lambda: {}["SMTP_HOST"], restate.RunOptions(max_attempts=1))

app, empty = restate.app([jobs]), restate.app([])
"""
WORKER = "-m", "restate_node", "worker"


@pytest.fixture
def home(directory: Path) -> Path:
    directory.with_name("jobs.py").write_text(JOBS)
    return directory.parent


@pytest.fixture
def worker(home: Path):
    return partial(running, *WORKER, "jobs:app", "--data-dir", "data", cwd=home)


async def read_until(process, text: bytes) -> None:
    await asyncio.wait_for(process.stdout.readuntil(text), END_S_MAX)


async def test_a_worker_starts_the_node(directory: Path, worker) -> None:
    """Goal: a caller reaches it, and it logs although the application has called `dictConfig`.
    How: a sound job, and one that fails.
    """
    async with worker() as process:
        await read_until(process, b"serving jobs:app")
        async with restate_node.embedded(None, directory) as node:
            assert await node.request("POST", "/Jobs/pid") == process.pid
            await node.request("POST", "/Jobs/mail/send")
            await read_until(process, b"SMTP_HOST")
        process.terminate()
        assert await process.wait() == 0


@pytest.mark.slow
async def test_a_stop_of_all_processes_uses_no_attempt(directory: Path, home: Path, worker) -> None:
    """Goal: the job succeeds on the next worker. How: SIGTERM also ends its subprocess."""
    async with restate_node.embedded(None, directory) as node:
        async with worker() as first:
            await read_until(first, b"serving")
            sent = await node.request("POST", "/Jobs/video/send")
            await until((home / "child").exists, END_S_MAX)
            os.killpg(first.pid, signal.SIGTERM)
            assert await first.wait() == 0
        (home / "go").touch()
        async with worker():
            assert await node.result(sent["invocationId"], END_S_MAX) is None
    assert (home / "begun").read_text() == ".."


@pytest.mark.medium
async def test_a_caller_creates_no_relative_directory(home: Path, worker, monkeypatch) -> None:
    """Goal: it fails in another directory, and finds a worker that starts with it. How: both."""
    monkeypatch.chdir(home)
    with monkeypatch.context() as patch:
        patch.setattr(local_dialer, "CREATION_S_MAX", 0)
        for app in (None, restate.app([])):
            with pytest.raises(ConfigurationError, match="data does not exist"):
                await restate_node.embedded(app, "data").__aenter__()
    assert not (home / "data").exists()
    monkeypatch.setattr(local_dialer, "CREATION_S_MAX", END_S_MAX)
    async with worker() as process, restate_node.embedded(None, "data") as node:
        await read_until(process, b"serving")
        assert await node.request("POST", "/Jobs/pid") == process.pid


@pytest.mark.medium
async def test_a_stop_waits_for_a_long_step(directory: Path, home: Path, worker) -> None:
    """Goal: with default flags the step runs once, and one line names it. How: its subprocess ends
    only after that line, and after a second SIGTERM, as `uv run` sends one under systemd. The stop
    waits for the step alone, so the rest of the handler may be left to the next worker.
    """
    async with restate_node.embedded(None, directory) as node:
        async with worker() as stopping:
            await read_until(stopping, b"serving")
            sent = (await node.request("POST", "/Jobs/upload/send"))["invocationId"]
            await until((home / "begun").exists, END_S_MAX)
            stopping.terminate()
            named = f"60 minutes for the running steps of {sent} of Jobs/"
            await read_until(stopping, named.encode())
            stopping.terminate()
            (home / "go").touch()
            rest = await asyncio.wait_for(stopping.stdout.read(), END_S_MAX)
            assert b"the stop waits" not in rest
            assert await stopping.wait() == 0
        async with worker():
            assert await node.result(sent, END_S_MAX) == 0
    assert (home / "begun").read_text() == "."


@pytest.mark.medium
async def test_ctrl_c_ends_the_wait_of_a_stop(directory: Path, home: Path, worker) -> None:
    """Goal: nobody must sit out the hour. How: Ctrl-C while the stop waits for a step."""
    async with restate_node.embedded(None, directory) as node, worker() as stopping:
        await read_until(stopping, b"serving")
        await node.request("POST", "/Jobs/upload/send")
        await until((home / "begun").exists, END_S_MAX)
        stopping.terminate()
        await read_until(stopping, b"Ctrl-C ends them now")
        stopping.send_signal(signal.SIGINT)
        assert await stopping.wait() == 128 + signal.SIGINT


@pytest.mark.slow
async def test_a_worker_keeps_the_options_of_the_site(directory: Path, home: Path, worker) -> None:
    """Goal: whichever starts first, and when it runs alone. The site does not wait for a step,
    and that step runs once. How: the site opens a port, while a job runs that never ends.
    """
    (port,) = free_ports(1)
    call = partial(fetch, port, "POST", "/Jobs/pid")
    async with worker("--stop-timeout=1h") as first:
        await read_until(first, b"serving")
        async with restate_node.embedded(None, directory) as node:
            await node.request("POST", "/Jobs/video/send")
        await until((home / "child").exists, END_S_MAX)
        async with restate_node.embedded(restate.app([]), directory, ingress=port) as node:
            assert json.loads(await node.client.generic_call("Jobs", "pid", b"")) == first.pid
            assert await call() == first.pid
    assert (home / "begun").read_text() == "."
    (home / "go").touch()
    await node_has_ended(directory)
    async with worker() as second:
        await read_until(second, b"serving")
        assert await call() == second.pid


@pytest.mark.slow
async def test_a_site_starts_beside_a_stopping_worker(directory: Path, home: Path, worker) -> None:
    """Goal: it does not wait for the step. How: it has other options, and the step never ends."""
    async with worker("--stop-timeout=1h") as stopping:
        await read_until(stopping, b"serving")
        async with restate_node.embedded(None, directory) as node:
            await node.request("POST", "/Jobs/video/send")
        await until((home / "child").exists, END_S_MAX)
        stopping.terminate()
        await read_until(stopping, b"delays the end")
        site = restate_node.embedded(restate.app([]), directory, ingress=free_ports(1)[0])
        async with site as node, worker() as following:
            assert await node.request("POST", "/Jobs/pid") == following.pid
    assert (home / "begun").read_text() == "."


@pytest.mark.slow
async def test_a_node_without_its_installation(directory: Path, home: Path, worker) -> None:
    """Goal: queries still work. How: delete the path of the interpreter that has started it."""
    (home / "venv").symlink_to(sys.prefix)
    async with worker(program=home / "venv/bin/python") as first:
        await read_until(first, b"serving")
        async with restate_node.embedded(None, directory) as node:
            first.terminate()
            former = node.pid
            assert await first.wait() == 0
            (home / "venv").unlink()
            await until(lambda: node.pid != former, END_S_MAX)
            assert await node.admin("POST", "/query", {"query": "select * from sys_service"})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "code", "expected"),
    [
        ("jobs:empty --data-dir data", 1, "has no services"),
        ("jobs:app --data-dir jobs.py", 1, "cannot start a node in"),
        ("jobs:app --data-dir data --name shop", 2, "are for --connect"),
        ("jobs:app --data-dir data --connect http://127.0.0.1:1", 2, "not allowed with"),
    ],
)
async def test_refusals(home: Path, arguments: str, code: int, expected: str) -> None:
    """Goal: one line. How: a table."""
    returned, printed = await output_of(*WORKER, *arguments.split(), cwd=home)
    assert (returned, printed.count("\n")) == (code, 1) and expected in printed

"""Runs applications and commands, and ends their embedded nodes, which no test can wait for."""

from __future__ import annotations

import asyncio
import fcntl
import json
import os
import signal
import sys
from asyncio.subprocess import PIPE, STDOUT, Process
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from http.client import HTTPException
from pathlib import Path
from typing import IO, Any
from urllib.request import Request, urlopen

from restate_node.types.workers.embedding import NODE_NAME, START_LOCK
from tests.ports import HOST
from tests.waiting import until

END_S_MAX = 90.0
ANSWER_S_MAX = 180.0
ROOT = Path(__file__).parents[2]


async def node_has_ended(directory: Path) -> None:
    """Wait until no node runs in this directory."""
    with (directory / NODE_NAME / START_LOCK).open("rb") as lock:
        await until(lambda: _is_free(lock), END_S_MAX)


async def end_node(directory: Path) -> None:
    """End the node at once, if there is one: it does that when its directory is removed."""
    path = directory / NODE_NAME / START_LOCK
    with suppress(FileNotFoundError, NotADirectoryError), path.open("rb") as lock:
        path.unlink()
        await until(lambda: _is_free(lock), END_S_MAX)


def _is_free(lock: IO[bytes]) -> bool:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


async def output_of(*command: str | Path, **options: Any) -> tuple[int, str]:
    """Run Python with these arguments. Returns its exit code, and all that it has printed."""
    async with running(*command, **options) as process, asyncio.timeout(END_S_MAX):
        printed, _ = await process.communicate()
        return await process.wait(), printed.decode()


@asynccontextmanager
async def running(
    *command: str | Path, program: str | Path = sys.executable, **options: Any
) -> AsyncIterator[Process]:
    """Python in a process group of its own, which is killed after the block."""
    options = {"stdout": PIPE, "stderr": STDOUT, "cwd": ROOT, **options}
    process = await asyncio.create_subprocess_exec(
        program, *command, start_new_session=True, **options
    )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.communicate()


async def restatectl(*arguments: str | Path) -> str:
    """The output of a command that succeeds."""
    code, printed = await output_of("-m", "restate_node.tools.ctl", *arguments)
    assert code == 0, printed
    return printed


def _fetch(port: int, method: str, path: str, document: object) -> Any:
    body = None if document is None else json.dumps(document).encode()
    headers = dict.fromkeys(("content-type", "accept") if body else (), "application/json")
    request = Request(f"http://{HOST}:{port}{path}", body, headers, method=method)
    with suppress(OSError, HTTPException), urlopen(request, timeout=ANSWER_S_MAX) as response:
        return json.loads(response.read() or b"true")
    return None


async def fetch(port: int, method: str, path: str, document: object = None) -> Any:
    """The answer, True for an empty one, and None after a failure."""
    return await asyncio.to_thread(_fetch, port, method, path, document)

"""Runs a command, with all processes that it starts, for the length of a block.

The command gets a session of its own. So Ctrl-C reaches only `restate-node dev`, which ends the
service before the node. A debugger in the service can still read from the terminal.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import BinaryIO

from restate_node.tools.dev import supervisor


@dataclass(frozen=True, slots=True)
class Program:
    """A command to run, with its environment."""

    command: Sequence[str]
    variables: Mapping[str, str]
    """Environment variables, added to those of this process."""
    grace_s: float
    """The time between SIGTERM and SIGKILL."""
    files: Sequence[int] = ()
    """The file descriptors that the command inherits."""
    log: BinaryIO | None = None
    """The file that gets the command's output. Without one, it shares the terminal."""
    errors: int | None = None
    """A descriptor that gets the command's standard error instead."""


@asynccontextmanager
async def process_group(program: Program) -> AsyncGenerator[Callable[[], Awaitable[int]]]:
    """Yields a function that waits for the exit code of the command."""
    process, lifeline = _start(program)

    async def exit_code() -> int:
        return await asyncio.to_thread(process.wait)

    try:
        yield exit_code
    finally:
        os.close(lifeline)
        await exit_code()


def _start(program: Program) -> tuple[subprocess.Popen[bytes], int]:
    """Start the supervisor, and return it with our end of its pipe.

    A subprocess of asyncio would not do: after a cancellation, asyncio kills it, and the command
    would have no supervisor.
    """
    far, near = os.pipe()
    keeping = (sys.executable, "-I", "-S", supervisor.__file__, str(far), str(program.grace_s))
    process = subprocess.Popen(
        (*keeping, *program.command),
        env={**os.environ, **program.variables},
        stdin=None if program.log is None else subprocess.DEVNULL,
        stdout=program.log,
        stderr=program.log if program.errors is None else program.errors,
        pass_fds=(far, *program.files),
        start_new_session=True,
    )
    os.close(far)
    return process, near

"""A command that runs until the test ends it, and what it prints meanwhile."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from tests.ports import free_ports
from tests.process.node_processes import READY_WITHIN_S, eventually, guarded


class RunningCommand:
    """Each `expect` reads on from the match of the one before."""

    def __init__(self, process: subprocess.Popen[bytes], output: Path) -> None:
        self.process = process
        self._output = output
        self._position = 0

    @property
    def printed(self) -> str:
        return self._output.read_text("utf-8", "replace")

    def expect(self, pattern: str) -> re.Match[str]:
        """Wait for a further whole line with this pattern."""
        search = re.compile(f"(?m){pattern}(?=.*\n)").search
        try:
            found = eventually(lambda: search(self.printed, self._position), READY_WITHIN_S, "")
        except AssertionError:
            raise AssertionError(f"no line with {pattern!r} in:\n{self.printed}") from None
        assert found is not None
        self._position = found.end()
        return found

    def end(self, number: int) -> int:
        """Send a signal, and wait until the command and all its descendants have ended."""
        descendants = psutil.Process(self.process.pid).children(recursive=True)
        self.process.send_signal(number)
        code = self.process.wait(READY_WITHIN_S)
        eventually(lambda: not any(map(is_alive, descendants)), READY_WITHIN_S, str(descendants))
        return code


def is_alive(process: psutil.Process) -> bool:
    """A container may have no process that collects orphans."""
    with suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


@contextmanager
def running(
    command: Sequence[str], directory: Path, variables: Mapping[str, str] | None = None
) -> Iterator[RunningCommand]:
    """Run a program of this installation, or one with an absolute path. A node gets free ports."""
    names = ("RESTATE_BIND_PORT", "RESTATE_ADMIN__BIND_PORT", "RESTATE_INGRESS__BIND_PORT")
    ports = dict(zip(names, map(str, free_ports(3)), strict=True))
    output = directory / "output.txt"
    with output.open("wb") as file:
        process = subprocess.Popen(
            guarded(command),
            cwd=directory,
            env={**os.environ, **ports, **(variables or {})},
            stdin=subprocess.PIPE,
            stdout=file,
            stderr=file,
        )
    with process:
        started = RunningCommand(process, output)
        try:
            yield started
        finally:
            if process.poll() is None:
                started.end(9)

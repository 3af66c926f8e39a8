"""Sends the log of an embedded node to its application, where people already look.

One process gets each line, so that several workers do not repeat it.
"""

from __future__ import annotations

import asyncio
import io
import sys
from collections import deque
from contextlib import suppress
from typing import Final

from restate_node.runtime.link.stream import LinkStream

LINES_MAX: Final = 1000
"""The newest lines wait while no process reads."""


class LogRelay(io.StringIO):
    """The output of the log. Any thread may write whole lines to it."""

    def __init__(self) -> None:
        super().__init__()
        self._loop = asyncio.get_running_loop()
        self._lines = deque[str](maxlen=LINES_MAX)
        self._readers: list[LinkStream] = []

    def write(self, s: str, /) -> int:
        if line := s.rstrip("\n"):
            self._lines.append(line)
            with suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(self.send)
        return len(s)

    def add_reader(self, stream: LinkStream) -> None:
        """Answer a process that asks for the log."""
        stream.start(200, ())
        self._readers = [*(reader for reader in self._readers if not reader.is_over), stream]
        self.send()

    def send(self) -> None:
        """Send the waiting lines to the oldest process that keeps up."""
        for reader in self._readers:
            while self._lines and not reader.is_over and not reader.unsent_bytes:
                reader.send(f"{self._lines.popleft()}\n".encode())

    def save(self) -> None:
        """Write the lines that no process has got to the node's own file, at the end."""
        self.send()
        with suppress(OSError):
            while self._lines:
                print(self._lines.popleft(), file=sys.stderr, flush=True)

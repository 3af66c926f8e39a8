"""Sends the log of an embedded node to its application, where people already look.

One process gets each line, so that several workers do not repeat it.
"""

from __future__ import annotations

import asyncio
import sys
from contextlib import suppress

from restate_node.runtime.link.stream import LinkStream
from restate_node.runtime.log_queue import LogLine, LogQueue
from restate_node.runtime.telemetry import report_drops


class LogRelay(LogQueue):
    """Forwards the node's log to the application. Lines are queued while no process reads."""

    def __init__(self) -> None:
        super().__init__(report_drops)
        self._loop = asyncio.get_running_loop()
        self._readers: list[LinkStream] = []

    def put(self, line: LogLine) -> None:
        super().put(line)
        with suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self.send)

    def add_reader(self, stream: LinkStream) -> None:
        """Answer a process that asks for the log."""
        stream.start(200, ())
        self._readers = [*(reader for reader in self._readers if not reader.is_over), stream]
        self.send()

    def send(self) -> None:
        """Send the queued lines to the oldest reading process that has no unsent bytes."""
        for reader in self._readers:
            while not reader.is_over and not reader.unsent_bytes and (line := self.take()):
                reader.send(line.text.encode())
                self.report_drops()

    def save(self) -> None:
        """At the node's end, write the lines that no process has received to the node's file."""
        self.send()
        self.report_drops()
        with suppress(OSError):
            while line := self.take():
                print(line.text, end="", file=sys.stderr, flush=True)

"""What the clients of etcd and NATS share.

They work as ours does: one connection to each leader, one request for each append, no task for it,
and one write to the socket for all requests of a turn of the loop. The official clients for Python
would take more CPU time than their servers.
"""

from __future__ import annotations

import asyncio
import re
import subprocess
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final, cast

from benchmarks.common import processes

NODES: Final = 3
READY_WITHIN_S: Final = 60.0
POLL_S: Final = 0.2


class PeerConnection(asyncio.Protocol):
    """A connection that joins its writes."""

    _transport: asyncio.Transport

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._unsent: list[bytes] = []

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def send(self, *parts: bytes) -> None:
        if not self._unsent:
            self._loop.call_soon(self._flush)
        self._unsent += parts

    def close(self) -> None:
        self._transport.abort()

    def _flush(self) -> None:
        parts, self._unsent = self._unsent, []
        if not self._transport.is_closing():
            self._transport.write(b"".join(parts))


def version_of(program: str) -> str:
    """The first version that the program prints."""
    printed = subprocess.run([program, "--version"], capture_output=True, text=True, check=False)
    found = re.search(r"\d+\.\d+\.\d+", printed.stdout)
    return found[0] if found else "0.0.0"


@asynccontextmanager
async def running(commands: Sequence[Sequence[str]], directory: Path) -> AsyncIterator[list[int]]:
    """The ids of these processes, which run for as long as the context lasts."""
    children = [
        processes.start_program(command, directory / f"node-{number}.log")
        for number, command in enumerate(commands)
    ]
    try:
        yield [child.pid for child in children]
    finally:
        for child in children:
            child.kill()  # A leader would wait for seconds to hand over to the others.
        await asyncio.to_thread(processes.stop, children)

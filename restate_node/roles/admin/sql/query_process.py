"""The node's side of the processes that run queries. `query_child` is their program.

To cancel a query, the node ends its process. A process whose query is complete runs the next one,
because loading DataFusion takes a second.
"""

from __future__ import annotations

import asyncio
import pickle
from collections import deque
from collections.abc import Callable
from typing import Final

from restate_node.roles.admin.sql.query_child import LENGTH_BYTES, Portion, Query, ToNode
from restate_node.runtime.processes import Coprocess

QUERY_PROGRAM: Final = "restate_node.roles.admin.sql.query_child"
QUERY_VARIABLES: Final = {"ARROW_DEFAULT_MEMORY_POOL": "system", "TOKIO_WORKER_THREADS": "2"}
"""The environment variables of a query process. Without them, the libraries reserve 128 MiB, and a
stack for each CPU, and all of that counts against the memory limit of the process."""
SPARE_S: Final = 10.0
"""How long spare processes stay idle before they end, since web pages send several queries at once,
every few seconds. One process always stays."""


class _ChunkWriter(list[bytes]):
    """A file for `pickle`, which writes a large value as a part of its own, without a copy."""

    def write(self, part: bytes, /) -> None:
        self.append(part)


async def send_message(process: Coprocess, message: Query | Portion) -> None:
    """Send a message. Raises ProcessEnded."""
    parts = _ChunkWriter()
    pickle.dump(message, parts, pickle.HIGHEST_PROTOCOL)
    for part in parts:
        await process.send(part)


async def receive_message(process: Coprocess) -> ToNode:
    """Wait for the next message. Raises ProcessEnded."""
    length = int.from_bytes(await process.receive(LENGTH_BYTES))
    return pickle.loads(await process.receive(length))


class QueryProcesses:
    """The idle query processes of one node."""

    def __init__(self, start: Callable[[], Coprocess]) -> None:
        """Create an empty pool. `start` starts a process that runs `QUERY_PROGRAM`."""
        self._start = start
        self._idle: deque[tuple[Coprocess, float]] = deque()
        """The idle processes, each with the time since which it is idle, oldest first."""

    async def take(self) -> Coprocess:
        """Take an idle query process, or start a new process.

        The caller gives it back, or closes it. Raises OSError.
        """
        while self._idle:
            process, _ = self._idle.pop()
            if process.is_alive:
                return process
            await process.close()
        return self._start()

    def give_back(self, process: Coprocess) -> None:
        """Keep a process whose query is complete."""
        self._idle.append((process, asyncio.get_running_loop().time()))

    async def run(self) -> None:
        """End processes that are idle for `SPARE_S`, except one.

        When cancelled, end all idle ones.
        """
        loop = asyncio.get_running_loop()
        try:
            while True:
                await asyncio.sleep(SPARE_S / 2)
                while len(self._idle) > 1 and loop.time() - self._idle[0][1] >= SPARE_S:
                    await self._idle.popleft()[0].close()
        finally:
            while self._idle:
                await self._idle.pop()[0].close()

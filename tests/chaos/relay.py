"""Cuts links between processes of one machine, without privileges.

    node A ─▶ relay at the advertised address of B ─▶ node B

The relay asks the kernel which process has opened a connection. While the link between the two is
cut, it forwards nothing and closes nothing, as when packets are dropped. Afterwards the waiting
bytes arrive, late. Clients and `restatectl` always get through.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Collection, Coroutine
from contextlib import closing, suppress
from functools import partial
from typing import Final

import psutil
import uvloop

from tests.process.node_processes import HOST

READ_BYTES_MAX: Final = 1 << 18


class Relays:
    """The relays of all nodes, on a thread that ends with this process."""

    def __init__(self) -> None:
        self._loop = uvloop.new_event_loop()
        self._servers: list[asyncio.Server] = []
        self._barred: dict[int, Collection[int]] = {}
        self._cuts = 0
        self._healed = asyncio.Event()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def add(self, port: int, target_port: int) -> None:
        """Forward the connections of a port."""
        self._call(self._listen(port, target_port))

    def cut(self, barred: dict[int, Collection[int]]) -> None:
        """Replace the cuts. `barred` has the ids of the processes that cannot reach each port."""
        self._call(self._cut(barred))

    def _call(self, work: Coroutine[None, None, None]) -> None:
        asyncio.run_coroutine_threadsafe(work, self._loop).result()

    async def _listen(self, port: int, target_port: int) -> None:
        serve = partial(self._serve, port, target_port)
        self._servers.append(await asyncio.start_server(serve, HOST, port))

    async def _cut(self, barred: dict[int, Collection[int]]) -> None:
        self._barred = barred
        self._cuts += 1
        self._healed.set()
        self._healed = asyncio.Event()

    async def _serve(
        self, port: int, target: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        caller, checked, is_cut = writer.get_extra_info("peername"), 0, False

        async def passable() -> None:
            nonlocal checked, is_cut
            while checked != self._cuts or is_cut:
                if checked == self._cuts:
                    await self._healed.wait()
                else:
                    checked = self._cuts
                    is_cut = any(_owns(one, caller, port) for one in self._barred.get(port, ()))

        with closing(writer), suppress(OSError):
            await passable()
            answers, requests = await asyncio.open_connection(HOST, target)
            await asyncio.gather(
                _forward(reader, requests, passable), _forward(answers, writer, passable)
            )


async def _forward(
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    passable: Callable[[], Awaitable[None]],
) -> None:
    with closing(writer):
        with suppress(OSError):
            while data := await reader.read(READ_BYTES_MAX):
                await passable()
                if writer.is_closing():
                    break
                writer.write(data)
                await writer.drain()
        await passable()


def _owns(process_id: int, caller: tuple[str, int] | None, port: int) -> bool:
    """Whether the process, or one of its further members, has opened this connection."""
    with suppress(psutil.Error):
        process = psutil.Process(process_id)
        return any(
            (connection.laddr, connection.raddr) == (caller, (HOST, port))
            for member in (process, *process.children())
            for connection in member.net_connections("tcp4")
        )
    return False

"""A channel on which two processes pass open sockets to each other.

    a client's connection, with the bytes that were already read from it
    one end of a new connection of the fabric

The channel has no name in the file system or the network, so no other program can use it. It ends
when one of the two processes ends.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Final, TypeAlias

from restate_node.runtime.real.sockets.data_plane import DataPlane

HEAD_BYTES_MAX: Final = 32 * 1024
_CLIENT: Final = b"c"
_FABRIC: Final = b"f"

TakeClient: TypeAlias = Callable[[socket.socket, bytes], None]


class SocketChannel:
    """One end of the channel."""

    def __init__(self, end: socket.socket) -> None:
        end.setblocking(False)
        self._end = end

    def pass_client(self, descriptor: int, head: bytes) -> bool:
        """Pass a copy of a connection. Returns False if the other process cannot take it now."""
        if len(head) > HEAD_BYTES_MAX:
            return False
        try:
            socket.send_fds(self._end, [_CLIENT + head], [descriptor])
        except OSError:
            return False
        return True

    def connect(self) -> socket.socket:
        """Open a connection to the data plane of the other process. Raises OSError."""
        near, far = socket.socketpair()
        with near, far:
            socket.send_fds(self._end, [_FABRIC], [far.fileno()])
            return near.dup()

    async def serve(self, data_plane: DataPlane, take_client: TakeClient | None = None) -> None:
        """Receive sockets until the other process ends. Cancellation-safe."""
        while True:
            message, descriptors = await self._receive()
            if not message:
                return
            for descriptor in descriptors:  # none if this process has too many open files
                connection = socket.socket(fileno=descriptor)
                if message == _FABRIC:
                    await data_plane.accept_socket(connection)
                else:
                    assert take_client is not None, "only children get clients"
                    take_client(connection, message.removeprefix(_CLIENT))

    def close(self) -> None:
        self._end.close()

    async def _receive(self) -> tuple[bytes, list[int]]:
        while True:
            try:
                return socket.recv_fds(self._end, len(_CLIENT) + HEAD_BYTES_MAX, 1)[:2]
            except ConnectionError:
                return b"", []
            except BlockingIOError:
                await self._readable()

    async def _readable(self) -> None:
        loop, readable = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(self._end, readable.set)
        try:
            await readable.wait()
        finally:
            loop.remove_reader(self._end)

"""An application behind a unix socket, in HTTP/1.1 and cleartext HTTP/2: the control plane.

Connections that came in elsewhere may be handed over, see `front`.
"""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from pathlib import Path

from restate_node.runtime.real.hypercorn_connection import Serves
from restate_node.runtime.real.hypercorn_connections import HypercornConnections, HypercornOptions
from restate_node.runtime.real.sockets.unix_socket import listen_on_path, remove_socket


class UnixHttpServer:
    """Serves one application until it is cancelled."""

    def __init__(
        self, name: str, application: Serves, socket_path: Path | None, options: HypercornOptions
    ) -> None:
        """Without a `socket_path`, it serves only connections that are handed over."""
        self._socket_path = socket_path
        self._connections = HypercornConnections(name, application, options)
        self.started = asyncio.Event()
        """Set once it accepts connections."""

    @property
    def connection_count(self) -> int:
        return len(self._connections)

    def accept(self, transport: asyncio.Transport, head: bytes) -> asyncio.BaseProtocol:
        """Serve an open connection from which `head` has been read."""
        return self._connections.accept(transport, head)

    async def run(self) -> None:
        """Serve until cancelled; raises AddressUnusable if the socket cannot be bound."""
        with ExitStack() as resources:
            if self._socket_path is not None:
                listening = await listen_on_path(self._socket_path)
                resources.callback(remove_socket, self._socket_path)
                server = await asyncio.start_unix_server(self._connections.serve, sock=listening)
                resources.callback(server.close)
            self.started.set()
            try:
                await asyncio.get_running_loop().create_future()
            finally:
                resources.pop_all().close()
                await self._connections.stop()

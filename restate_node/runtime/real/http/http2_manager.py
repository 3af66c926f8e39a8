"""The HTTP/2 connections of one server.

The first connection imports `h2`, unless the node has already done so in a thread: a start does not
need it, and most embedded nodes never do.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Final, Protocol

import structlog

from restate_node.runtime.memory_budget import MemoryBudget
from restate_node.runtime.real.http.connection_manager import ConnectionManager, ServerConnection

logger = structlog.get_logger(__name__)

HTTP2_MODULE: Final = "restate_node.runtime.real.http.http2_connection"


class DrainableConnection(ServerConnection, Protocol):
    """A connection that can tell its client to open no more streams."""

    def announce_stop(self) -> None: ...


@dataclass
class Http2ConnectionManager(ConnectionManager[DrainableConnection]):
    """The connections of one server in HTTP/2. If all slots are taken by connections with
    requests, it refuses others.
    """

    name: str
    streams_max: int
    ping_interval_s: float | None
    ping_timeout_s: float
    rest_bytes_max: int
    rest_timeout_s: float
    memory: MemoryBudget | None

    def admit(self, connection: DrainableConnection, transport: asyncio.Transport) -> None:
        """Give a new connection a slot, or abort it."""
        if (longest_idle := self.connections.take(connection)) is not None:
            longest_idle.hang_up()
        if self.connections.is_crowded:
            self.connections.leave(connection)
            taken = len(self.connections)
            logger.warning("all connections are busy", server=self.name, open=taken, maximum=taken)
            transport.abort()

    def announce_stop(self) -> None:
        super().announce_stop()
        for connection in self.connections:
            connection.announce_stop()

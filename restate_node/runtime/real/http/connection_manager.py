"""The connections of one protocol on a port: what they share, and how they end together.

    serving ── announce_stop ─▶ clients open no more requests ── stop ─▶ all are closed

Driven by `server`.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Coroutine
from dataclasses import dataclass, field
from email.utils import formatdate
from typing import Any, Final, Generic, Protocol, TypeVar

from restate_node.runtime.asgi import AsgiApplication, ErrorAnswer, Scope
from restate_node.runtime.connection_slots import ConnectionSlots

LINGER_S: Final = 5.0
"""The time for a client to read its last bytes after the server has closed the connection."""


class ServerConnection(Protocol):
    """A connection in either protocol."""

    @property
    def is_busy(self) -> bool:
        """Whether a request is in progress, or bytes of a response have not left."""
        ...

    @property
    def progress(self) -> tuple[int, int] | None:
        """A value that changes when the client sends or reads. None while the application works."""
        ...

    def hang_up(self) -> None:
        """Close the connection, even if the client does not read its last bytes."""
        ...


Connection = TypeVar("Connection", bound=ServerConnection)


@dataclass
class ConnectionManager(Generic[Connection]):
    """The connections, their tasks, and their common settings."""

    application: AsgiApplication
    error_answer: ErrorAnswer
    keep_alive_s: float
    """The time after which a connection without a request is closed."""
    head_timeout_s: float
    """The time for the rest of a request that has begun, and for the first request in HTTP/2."""
    connections: ConnectionSlots[Connection]
    tasks: set[asyncio.Task[None]] = field(default_factory=set[asyncio.Task[None]], init=False)
    stopping: bool = field(default=False, init=False)
    _date: tuple[int, bytes] = field(default=(0, b""), init=False)

    def start(self, serving: Coroutine[Any, Any, None]) -> None:
        """Serve requests in a task that ends with the server."""
        task = asyncio.get_running_loop().create_task(serving)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)

    def announce_stop(self) -> None:
        """Tell clients to send further requests elsewhere.

        Requests that still arrive are served.
        """
        self.stopping = True

    async def stop(self, grace_s: float) -> None:
        """Give requests in progress a grace period, cancel the others, and close all
        connections.
        """
        self.stopping = True
        self._hang_up([connection for connection in self.connections if not connection.is_busy])
        if self.tasks:
            _, late = await asyncio.wait(self.tasks, timeout=grace_s)
            for task in late:
                task.cancel()
            if late:
                await asyncio.wait(late, timeout=grace_s)
        self._hang_up(list(self.connections))

    def date(self) -> bytes:
        now_s = int(time.time())
        if self._date[0] != now_s:
            self._date = (now_s, formatdate(now_s, usegmt=True).encode())
        return self._date[1]

    def _hang_up(self, connections: list[Connection]) -> None:
        for connection in connections:
            self.connections.leave(connection)
            connection.hang_up()


def scope_of(transport: asyncio.BaseTransport) -> Scope:
    """The fields of an ASGI scope that describe the connection."""
    own_name = transport.get_extra_info("sockname")
    return {
        "type": "http",
        "asgi": {"version": "3.0", "spec_version": "2.3"},
        "scheme": "http" if transport.get_extra_info("ssl_object") is None else "https",
        "root_path": "",
        "client": _address(transport.get_extra_info("peername")),
        "server": _address(own_name) or (own_name, None),
    }


def _address(name: Any) -> tuple[str, int] | None:
    """The host and port of a socket's name. None for a unix socket."""
    return None if isinstance(name, str | bytes | None) else (name[0], name[1])

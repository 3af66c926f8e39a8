"""A listening TCP port that lets many connections in at once.

uvloop accepts one connection of a port in each turn of the loop. The turns of a loaded node take
milliseconds, so a thousand clients that come back together would be let in over seconds, though to
let one in costs 50 µs. Here a turn takes as many as `ACCEPTED_PER_TURN_MAX`.

    readable ─▶ accept, accept, … until none waits or it is enough for this turn ─▶ TLS, if wanted
    no descriptor or memory left ─▶ nothing is accepted for a second, the rest waits in the backlog

Driven by the loop, as a reader of the listening sockets.
"""

from __future__ import annotations

import asyncio
import errno
import math
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from time import monotonic
from typing import Final, TypeAlias

import structlog

from restate_node.runtime.connection_slots import ConnectionSlots
from restate_node.runtime.real.sockets.keep_alive import keep_alive
from restate_node.runtime.real.sockets.listen_address import BindError, ListenAddress
from restate_node.runtime.real.sockets.tls import PlaintextRefused, ServerTls

logger = structlog.get_logger(__name__)

ACCEPTED_PER_TURN_MAX: Final = 64
"""The most connections that one turn of the loop accepts. That takes some milliseconds, so open
connections are served in between."""
OUT_OF_ROOM: Final = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)
PAUSE_S: Final = 1.0
KEEP_ALIVE_INTERVAL_MS: Final = 60_000
"""The interval of TCP keep-alives. A client may wait for hours for the result of its call, and load
balancers drop connections that are silent for some minutes."""
KEEP_ALIVE_TIMEOUT_MS: Final = 540_000
WARNING_INTERVAL_S: Final = 60.0
UNREAD_BYTES_MAX: Final = 64 * 1024

PassOn: TypeAlias = Callable[[int, bytes], bool]
"""Offers a connection to another process: its file descriptor, and the plaintext that was already
read of the next request. If it returns True, the caller closes its own descriptor.
"""
OnLost: TypeAlias = Callable[[str, str], None]
"""Gets the client's address and the reason, if a connection ends before it has a protocol."""


@dataclass(frozen=True, slots=True)
class PendingConnections:
    """The accepted connections that wait for a turn of the loop, or for the first byte of TLS.

    Above `count_max`, the connection that has been silent the longest is closed.
    """

    count_max: int = 4096
    timeout_s: float = 60.0


class Listener:
    """Creates a protocol for each connection until it is closed."""

    def __init__(
        self,
        sockets: list[socket.socket],
        protocol: Callable[[bytes], asyncio.BaseProtocol],
        tls: ServerTls | None = None,
        openings: PendingConnections | None = None,
        pass_on: PassOn | None = None,
        on_lost: OnLost | None = None,
    ) -> None:
        """Take over the listening `sockets` from `listen`, and begin to accept connections.

        `tls` applies to the sockets with an IP address. The factory `protocol` gets the bytes that
        another process has already read from the connection.
        """
        self._sockets = list(sockets)
        self._protocol = protocol
        self._tls = tls
        self._pass_on = pass_on
        self._on_lost = on_lost
        openings = openings or PendingConnections()
        self._timeout_s = openings.timeout_s
        self._opening = ConnectionSlots[asyncio.Task[None]](openings.count_max)
        self._openings_max = openings.count_max
        self.accepted_s = -math.inf
        self._warned_s = -math.inf
        self._loop = asyncio.get_running_loop()
        self._pause: asyncio.TimerHandle | None = None
        self._resume()

    @property
    def bound(self) -> ListenAddress:
        """The first address, with the port that the system chose."""
        host, port = self._sockets[0].getsockname()[:2]
        return ListenAddress(host, port)

    @property
    def opening_count(self) -> int:
        """The accepted connections that have no protocol yet."""
        return len(self._opening)

    def take(self, connection: socket.socket, head: bytes) -> None:
        """Serve an accepted connection, from which `head` was read in plaintext."""
        self.accepted_s = monotonic()
        connection.setblocking(False)
        opening = self._loop.create_task(self._open(connection, head))
        if (silent := self._opening.take(opening)) is not None:
            silent.cancel()
        opening.add_done_callback(self._opening.leave)

    def stop_accepting(self) -> None:
        """Refuse new connections.

        Accept the connections in the backlog first: their clients may have sent a request, and the
        kernel would reset them.
        """
        for listening in self._sockets:
            self._accept_some(listening, self._openings_max)
        self._close_sockets()

    def close(self) -> None:
        """Stop accepting connections.

        Accepted connections stay open, unless they have not begun with TLS.
        """
        self._close_sockets()
        if self._tls is not None:
            for opening in self._opening:
                opening.cancel()

    def _close_sockets(self) -> None:
        if self._pause is not None:
            self._pause.cancel()
        while self._sockets:
            self._loop.remove_reader(self._sockets[-1])
            self._sockets.pop().close()

    def _resume(self) -> None:
        for listening in self._sockets:
            self._loop.add_reader(listening, self._accept_some, listening, ACCEPTED_PER_TURN_MAX)

    def _accept_some(self, listening: socket.socket, count_max: int) -> None:
        for _ in range(count_max):
            try:
                connection, _ = listening.accept()
            except OSError as error:
                # No connection is waiting (any more), unless the machine is out of resources.
                if error.errno in OUT_OF_ROOM:
                    self._wait_a_little(error)
                return
            if self._pass_on is not None and self._pass_on(connection.fileno(), b""):
                connection.close()
            else:
                self.take(connection, b"")

    async def _open(self, connection: socket.socket, head: bytes) -> None:
        client = ""
        if self._on_lost is not None:
            with suppress(OSError):  # it may be gone already
                client = str(connection.getpeername()[0])
        try:
            if head or self._tls is None or connection.family == socket.AF_UNIX:
                await self._loop.connect_accepted_socket(partial(self._protocol, head), connection)
            else:
                await self._secure(connection, self._tls)
        except asyncio.CancelledError:
            connection.close()
            raise
        except PlaintextRefused:
            self._refuse_plaintext(connection)
        except OSError as error:
            connection.close()
            logger.debug("connection lost during setup", reason=str(error))
            if self._on_lost is not None:
                self._on_lost(client, f"TLS has not begun: {str(error) or type(error).__name__}")

    async def _secure(self, connection: socket.socket, tls: ServerTls) -> None:
        """Use TLS or plaintext, depending on the first byte of the client."""
        async with asyncio.timeout(self._timeout_s):
            context = await tls.context_for(connection)
        limit_s = self._timeout_s if context is not None else None
        await self._loop.connect_accepted_socket(
            partial(self._protocol, b""), connection, ssl=context, ssl_handshake_timeout=limit_s
        )

    def _refuse_plaintext(self, connection: socket.socket) -> None:
        """Tell a plaintext client that this port requires TLS, and log a rate-limited warning."""
        assert self._tls is not None
        with connection, suppress(OSError):  # it may be gone already
            client = str(connection.getpeername()[0])
            if self._loop.time() - self._warned_s > WARNING_INTERVAL_S:
                self._warned_s = self._loop.time()
                address = ListenAddress(*connection.getsockname()[:2])
                logger.warning(
                    "plaintext refused: this port requires TLS", address=str(address), client=client
                )
            connection.recv(UNREAD_BYTES_MAX)  # or the answer would be lost with a reset
            connection.send(self._tls.plaintext_answer)

    def _wait_a_little(self, error: OSError) -> None:
        """Pause accepting, because the process has no descriptors or memory left.

        An immediate retry would only use CPU time.
        """
        logger.warning(
            "cannot accept connections; raise the limit of open files (ulimit -n)",
            address=str(self.bound),
            reason=error.strerror,
        )
        for listening in self._sockets:
            self._loop.remove_reader(listening)
        self._pause = self._loop.call_later(PAUSE_S, self._resume)


def listen(address: ListenAddress, accept_queue_max: int) -> list[socket.socket]:
    """A socket for each address of the host. Raises BindError."""
    sockets: list[socket.socket] = []
    try:
        sockets = address.bind()
        for listening in sockets:
            listening.setblocking(False)
            keep_alive(listening, KEEP_ALIVE_INTERVAL_MS, KEEP_ALIVE_TIMEOUT_MS)
            listening.listen(accept_queue_max)
    except (OSError, BindError) as error:
        for listening in sockets:
            listening.close()
        cause = error.__cause__ or error
        raise BindError(
            f"cannot listen on {address}: {getattr(cause, 'strerror', None) or cause}; "
            "stop the process that uses it, or set another bind-address or bind-port"
        ) from cause
    return sockets

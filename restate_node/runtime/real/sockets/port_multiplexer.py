"""A TCP port with two kinds of clients, distinguished by their first bytes. The fabric port is one:
nodes, operators and monitoring all come in there. The ports of `http.server` are others.

    accept ─▶ TLS, if the client begins with it
           ─▶ first four bytes ─┬─ frame magic   ─▶ data plane, the protocol is switched in place
                                ├─ anything else ─▶ control plane
                                └─ none in time  ─▶ closed, or control plane if it may speak first

The decision costs node-to-node traffic nothing: once it is made, the transport calls the data
plane's protocol directly, and this module is out of the way. The magic must not be the beginning of
HTTP/1.1, of the HTTP/2 preface or of a TLS record.

Invariants: at most `unidentified_max` connections that have not shown what they are, each for at
most `identify_timeout_ms`; with one more, the one that has been silent longest is closed.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TypeAlias, cast

import structlog

from restate_node.runtime.connection_slots import ConnectionSlots
from restate_node.runtime.real.sockets.listen_address import BindError, ListenAddress
from restate_node.runtime.real.sockets.listener import (
    Listener,
    OnLost,
    PassOn,
    PendingConnections,
    listen,
)
from restate_node.runtime.real.sockets.tls import ServerTls, certificate_names
from restate_node.runtime.real.sockets.unix_socket import listen_on_path, remove_socket

logger = structlog.get_logger(__name__)

Acceptor: TypeAlias = Callable[[asyncio.Transport, bytes], asyncio.BaseProtocol]
"""Takes over an open connection, with the bytes that were already read. The transport then calls
the returned protocol, beginning with `data_received` for the following bytes. It does not call
`connection_made`.
"""

FRAME_MAGIC = b"RSTN"
READ_FIRST_S = 0.01


@dataclass(frozen=True, slots=True)
class MultiplexerOptions:
    """Limits of the multiplexer."""

    unidentified_max: int = 256
    identify_timeout_ms: int = 3_000
    accept_queue_max: int = 512
    """The connections that the kernel holds until the node accepts them."""
    speak_first_after_ms: int | None = None
    """A client that has sent nothing for this long is passed on like any other, with no first
    bytes."""

    def validate(self) -> None:
        for name in ("unidentified_max", "identify_timeout_ms", "accept_queue_max"):
            if getattr(self, name) < 1:
                raise ValueError(f"{name} must be at least 1")


class PortMultiplexer:
    """Listens on one TCP address. Passes connections that begin with the magic to `magical`, and
    all others to `ordinary`.
    """

    def __init__(
        self,
        address: ListenAddress | None,
        magical: Acceptor,
        ordinary: Acceptor,
        options: MultiplexerOptions | None = None,
        magic: bytes = FRAME_MAGIC,
        socket_path: Path | None = None,
        tls: ServerTls | None = None,
        pass_on: PassOn | None = None,
        on_lost: OnLost | None = None,
    ) -> None:
        """Create a multiplexer for the TCP `address`.

        `socket_path` adds a unix socket for the same clients, without TLS. Without an `address`,
        connections come only through `take`.
        """
        self.options = options or MultiplexerOptions()
        self.options.validate()
        self._address = address
        self._magical = magical
        self._ordinary = ordinary
        self.magic = magic
        self._socket_path = socket_path
        self._tls = tls
        self._pass_on = pass_on
        self.on_lost = on_lost
        self._listener: Listener | None = None
        self._unidentified = ConnectionSlots[asyncio.Transport](self.options.unidentified_max)
        self._bound: ListenAddress | None = None
        self.handed_over_count = 0
        self.started = asyncio.Event()
        """Set once the port accepts connections."""

    @property
    def bound(self) -> ListenAddress:
        """The bound address, with the port that the system chose. Valid after `started`."""
        assert self._bound is not None, "wait for `started` first"
        return self._bound

    @property
    def unidentified_count(self) -> int:
        return len(self._unidentified)

    @property
    def newcomer_count(self) -> int:
        """The number of accepted connections that are not yet handed to a protocol."""
        return len(self._unidentified) + self._started_listener.opening_count

    @property
    def accepted_s(self) -> float:
        """When the last connection was accepted, by the monotonic clock."""
        return self._started_listener.accepted_s

    @property
    def _started_listener(self) -> Listener:
        assert self._listener is not None, "wait for `started` first"
        return self._listener

    async def run(self) -> None:
        """Accept connections until cancelled. Raises BindError."""
        async with self.listening():
            await asyncio.get_running_loop().create_future()

    @asynccontextmanager
    async def listening(self) -> AsyncGenerator[None]:
        """Accept connections within the block. Raises BindError. Connections that were passed
        on stay open.
        """
        sockets = listen(self._address, self.options.accept_queue_max) if self._address else []
        if self._socket_path is not None:
            try:
                sockets.append(
                    await listen_on_path(self._socket_path, self.options.accept_queue_max)
                )
            except BindError:
                for listening in sockets:
                    listening.close()
                raise
        openings = PendingConnections(
            self.options.unidentified_max + self.options.accept_queue_max,
            self.options.identify_timeout_ms / 1000,
        )
        listener = Listener(
            sockets,
            partial(ProtocolSniffer, self),
            self._tls,
            openings,
            self._pass_on,
            self.on_lost,
        )
        self._listener, self._bound = listener, listener.bound if self._address else None
        self.started.set()
        try:
            yield
        finally:
            listener.close()
            if self._socket_path is not None:
                remove_socket(self._socket_path)
            for transport in list(self._unidentified):
                transport.abort()

    def stop_accepting(self) -> None:
        """Refuse new connections. Connections that clients have opened are still passed on."""
        self._started_listener.stop_accepting()

    def take(self, connection: socket.socket, head: bytes) -> None:
        """Serve a connection that another process has passed on."""
        self._started_listener.take(connection, head)

    def admit(self, transport: asyncio.Transport) -> bool:
        """Admit a new connection. Returns False if the client certificate's name is not allowed.

        If too many connections are unidentified, the one that has been silent the longest is
        closed.
        """
        if self._tls is not None and not self._tls.is_allowed(transport):
            logger.warning(
                "connection refused: see tls.allowed-subject-names",
                names=", ".join(certificate_names(transport)),
            )
            return False
        if (silent := self._unidentified.take(transport)) is not None:
            silent.abort()
        return True

    def forget(self, transport: asyncio.Transport) -> None:
        """Stop counting a connection whose first bytes have arrived, or that is closed."""
        self._unidentified.leave(transport)

    def hand_over(self, transport: asyncio.Transport, head: bytes, *, is_magical: bool) -> None:
        """Pass the connection to its protocol."""
        self.forget(transport)
        self.handed_over_count += 1
        acceptor = self._magical if is_magical else self._ordinary
        try:
            transport.set_protocol(acceptor(transport, head))
        except Exception as error:
            logger.error("connection setup failed", reason=repr(error))
            transport.abort()


class ProtocolSniffer(asyncio.Protocol):
    """A connection whose first bytes have not arrived."""

    def __init__(self, multiplexer: PortMultiplexer, head: bytes) -> None:
        self._multiplexer = multiplexer
        self._head = head
        self._client = ""
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self._multiplexer.on_lost is not None:
            self._client = (transport.get_extra_info("peername") or [""])[0]
        if not self._multiplexer.admit(self._transport):
            self._transport.abort()
            return
        if self._head:  # Another process has served it as an ordinary one.
            self._multiplexer.hand_over(self._transport, self._head, is_magical=False)
            return
        options = self._multiplexer.options
        wait_ms = options.speak_first_after_ms or options.identify_timeout_ms
        self._timer = asyncio.get_running_loop().call_later(wait_ms / 1000, self._time_out)

    def _time_out(self) -> None:
        assert self._transport is not None, "the timer starts with the connection"
        if self._head or self._multiplexer.options.speak_first_after_ms is None:
            self._transport.abort()
        else:
            # After a stall of the loop, timers run before the bytes that have arrived are read.
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(READ_FIRST_S, self._hand_over_silent, self._transport)

    def _hand_over_silent(self, transport: asyncio.Transport) -> None:
        if self._head:
            transport.abort()
        elif not transport.is_closing():
            self._multiplexer.hand_over(transport, b"", is_magical=False)

    def data_received(self, data: bytes) -> None:
        self._head += data
        if (
            len(self._head) < len(self._multiplexer.magic)
            or self._transport is None
            or self._timer is None
        ):
            return
        self._timer.cancel()
        is_magical = self._head.startswith(self._multiplexer.magic)
        self._multiplexer.hand_over(self._transport, self._head, is_magical=is_magical)

    def connection_lost(self, exc: Exception | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._transport is not None:
            self._multiplexer.forget(self._transport)
        if self._multiplexer.on_lost is not None:
            self._multiplexer.on_lost(self._client, "it has not shown its protocol")

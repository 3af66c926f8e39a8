"""A link within a WebSocket, for the way through an HTTP reverse proxy.

Binary messages carry the bytes of the link, without `MAGIC`. Their boundaries mean nothing. The
upgrade has no credentials: the join follows as on any link.

Browsers let any page open a WebSocket to any address, even to a port on loopback that needs no
token. So the node refuses an upgrade with `Origin`, or without a header that pages cannot set.

This is the only module of the package that needs a library. Applications import it on demand.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from wsproto import ConnectionType, WSConnection, events
from wsproto.utilities import ProtocolError

from restate_node.runtime.link.connection import PAYLOAD_BYTES_MAX, LinkConnection
from restate_node.version import __version__

LINK_HEADER: Final = (b"x-restate-link", b"1")
USER_AGENT: Final = (b"user-agent", f"restate-node/{__version__}".encode())
"""The `User-Agent` of the upgrade. Firewalls refuse a request without one."""
MESSAGE_BYTES_MAX: Final = 32 * 1024
"""The size limit of a WebSocket message. Gateways that parse messages limit them, often to 64
KiB."""
UNAUTHENTICATED_BYTES_MAX: Final = 96 * 1024
"""The most bytes that a client may send for the upgrade and the join. It also bounds frames that
the link never sees, such as pings."""


class WebSocketError(ConnectionError):
    """The other side has closed the WebSocket, violated its protocol, or refused the upgrade with
    this status.
    """

    def __init__(self, text: str, status: int | None = None, retry_after: str = "") -> None:
        super().__init__(text)
        self.status = status
        self.retry_after = retry_after


class WebSocket:
    """One end of a WebSocket, without I/O. All methods raise WebSocketError."""

    def __init__(self, *, is_client: bool) -> None:
        self._state = WSConnection(ConnectionType.CLIENT if is_client else ConnectionType.SERVER)
        self.is_upgraded = False
        self.headers: list[tuple[bytes, bytes]] = []
        """Those of the upgrade request that the server has accepted."""

    def upgrade_request(self, host: str, path: str) -> bytes:
        return self._send(events.Request(host, path, extra_headers=[LINK_HEADER, USER_AGENT]))

    def encode(self, data: bytes) -> bytes:
        starts = range(0, len(data), MESSAGE_BYTES_MAX)
        messages = (events.BytesMessage(data[at : at + MESSAGE_BYTES_MAX]) for at in starts)
        return b"".join(map(self._send, messages))

    def decode(self, data: bytes, reply: Callable[[bytes], object]) -> bytes:
        """Decode received data, and return the bytes for the link.

        `reply` sends the answers to an upgrade and to pings.
        """
        try:
            self._state.receive_data(data)
        except (ProtocolError, ValueError) as error:
            raise WebSocketError(f"no valid upgrade: {error}") from None
        payloads: list[bytes | bytearray] = []
        for event in self._state.events():
            match event:
                case events.BytesMessage():
                    payloads.append(event.data)
                case events.Ping():
                    reply(self._send(event.response()))
                case events.Pong():
                    pass
                case events.Request() if _is_from_worker(event):
                    reply(self._send(events.AcceptConnection()))
                    self.is_upgraded, self.headers = True, list(event.extra_headers)
                case events.AcceptConnection():
                    self.is_upgraded = True
                case events.RejectConnection():
                    wait = dict(event.headers).get(b"retry-after", b"").decode("latin-1")
                    raise WebSocketError(f"HTTP {event.status_code}", event.status_code, wait)
                case _:
                    raise WebSocketError("the WebSocket is closed")
        return b"".join(payloads)

    def _send(self, event: events.Event) -> bytes:
        try:
            return self._state.send(event)
        except ProtocolError:
            raise WebSocketError("the WebSocket is closed") from None


def _is_from_worker(request: events.Request) -> bool:
    return LINK_HEADER in request.extra_headers and b"origin" not in dict(request.extra_headers)


class WebSocketPipe(asyncio.Protocol):
    """The node's end: the protocol of a transport, and the `Pipe` of its link."""

    def __init__(self, transport: asyncio.Transport, link: LinkConnection, refusal: bytes) -> None:
        """Attach a WebSocket on `transport` to the link.

        `refusal` is the HTTP response to any request other than a worker's upgrade request.
        """
        self._transport = transport
        self._link = link
        self._refusal = refusal
        self._websocket = WebSocket(is_client=False)
        self._received_bytes = 0
        link.attach(self)

    @property
    def headers(self) -> list[tuple[bytes, bytes]]:
        """The headers of the upgrade request. They are known before the link gets any data."""
        return self._websocket.headers

    def write(self, data: bytes) -> None:
        self._transport.write(self._websocket.encode(data))

    def abort(self) -> None:
        self._transport.abort()

    def is_closing(self) -> bool:
        return self._transport.is_closing()

    def get_write_buffer_size(self) -> int:
        return self._transport.get_write_buffer_size()

    def data_received(self, data: bytes) -> None:
        self._received_bytes += len(data)
        has_joined = self._link.payload_bytes_max == PAYLOAD_BYTES_MAX
        if not has_joined and self._received_bytes > UNAUTHENTICATED_BYTES_MAX:
            self.abort()
            return
        try:
            payload = self._websocket.decode(data, self._transport.write)
        except WebSocketError:
            if self._websocket.is_upgraded:
                self.abort()
            elif not self.is_closing():
                self._transport.write(self._refusal)
                self._transport.close()
            return
        if payload:  # The pings of a proxy are no sign of the worker.
            self._link.data_received(payload)

    def connection_lost(self, exc: Exception | None) -> None:
        self._link.connection_lost(exc)

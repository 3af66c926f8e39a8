"""One request of HTTP/1.x and its response.

Invariant: the bytes of a response end where its head says; otherwise the connection is cut.
"""

from __future__ import annotations

import asyncio
from functools import lru_cache
from http import HTTPStatus
from typing import Final, Protocol

from restate_node.runtime.asgi import Message
from restate_node.runtime.real.http.exchange import ServerExchange
from restate_node.runtime.real.http.requests import ServerRequestHead

JOINED_BYTES_MAX: Final = 64 * 1024
"""A larger piece is written separately, because joining it with the bytes before it would copy
it.
"""


class ClientConnection(Protocol):
    """The parts of the connection that an exchange uses."""

    transport: asyncio.Transport
    writable: asyncio.Future[None] | None
    """A future to wait on while the client reads too slowly. Otherwise None."""

    def keeps_alive(self) -> bool: ...
    def may_receive(self) -> None:
        """Resume reading, because the application wants more of the request body."""
        ...

    def date(self) -> bytes: ...


class Http1Exchange(ServerExchange):
    """One request and its response."""

    __slots__ = ("_chunked", "_client", "_left")

    def __init__(self, client: ClientConnection, head: ServerRequestHead) -> None:
        super().__init__(head)
        self._client = client
        self._chunked = False
        self._left: int | None = None
        """The remaining bytes of the response, by its content-length."""

    async def send(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            self._start = message
            return
        while self._client.writable is not None:
            await asyncio.shield(self._client.writable)
        if not self.ended and not self._client.transport.is_closing():
            self._write(message.get("body", b""), more=message.get("more_body", False))

    def _send_continue(self) -> None:
        self._client.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")

    def _make_room(self) -> None:
        self._client.may_receive()

    def _cut(self) -> None:
        self._client.transport.abort()

    # ------------------------------------------------------------ the response

    def _write(self, body: bytes, *, more: bool) -> None:
        pieces: list[bytes] = []
        if not self.started:
            pieces.append(self._response_head(None if more else len(body)))
            self.started = True
        if self._chunked:
            if body:
                pieces += (b"%x\r\n" % len(body), body, b"\r\n")
            if not more:
                pieces.append(b"0\r\n\r\n")
        elif self._left is not None:
            self._left -= len(body)
            if self._left < 0 or (self._left and not more):
                raise RuntimeError("the response is not as long as its content-length")
            pieces.append(body)
        elif not self._is_without_body():
            pieces.append(body)
        if len(body) <= JOINED_BYTES_MAX:
            self._client.transport.write(b"".join(pieces))
        else:
            self._client.transport.writelines(pieces)
        if not more:
            self._end()

    def _response_head(self, length: int | None) -> bytes:
        """Encode the head of the response. `length` is the size of the body, or None if unknown."""
        lines = [
            _status_line(self._head.version, self._start["status"]),
            b"date: " + self._client.date(),
        ]
        has_length = False
        for name, value in self._start["headers"]:
            lines.append(name + b": " + value)
            if name == b"content-length":
                has_length, length = True, int(value)
        if not self._is_without_body():
            self._left = length
        if not has_length and length is not None and self._start["status"] != 204:
            lines.append(b"content-length: %d" % length)
        elif length is None and self._head.version == "1.1":
            self._chunked = not self._is_without_body()
            lines.append(b"transfer-encoding: chunked")
        elif length is None:
            self.keep_alive = False
        # A client that still waits for a `100 Continue` may or may not send its body now.
        waits = self._expects_continue and not self.body_ended
        self.keep_alive = self.keep_alive and not waits and self._client.keeps_alive()
        if not self.keep_alive:
            lines.append(b"connection: close")
        elif self._head.version == "1.0":
            lines.append(b"connection: keep-alive")
        head = b"\r\n".join((*lines, b"", b""))
        if head.count(b"\n") != len(lines) + 1:
            raise RuntimeError("a header of the response contains a line break")
        return head


@lru_cache(1024)
def _status_line(version: str, status: int) -> bytes:
    """The status line in the HTTP version of the client. Handlers may choose codes that have no
    name.
    """
    phrases = {known.value: known.phrase for known in HTTPStatus}
    return f"HTTP/{version} {status} {phrases.get(status, '')}".encode()

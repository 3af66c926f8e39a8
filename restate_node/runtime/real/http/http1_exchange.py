"""One request of HTTP/1.x and its response, as ASGI sees them: `receive` and `send`.

    connection ─▶ body_received, body_ended, client_left ─▶ receive ─▶ application
    transport  ◀── one write for head and first piece    ◀── send   ◀──────┘

The head of a response waits for the first piece of its body, as ASGI asks: most responses are then
one write, and an application that fails in between still gets a proper error out.

Invariant: the bytes of a response end where its head says; otherwise the connection is cut.
"""

from __future__ import annotations

import asyncio
from functools import lru_cache
from http import HTTPStatus
from typing import Any, Final, Protocol

import structlog

from restate_node.runtime.asgi import (
    WHOLE_BODY,
    AsgiApplication,
    ErrorAnswer,
    Headers,
    Message,
    Scope,
)
from restate_node.runtime.memory_budget import SMALL_BYTES
from restate_node.runtime.real.http.http1_requests import RequestHead, parse_target

logger = structlog.get_logger(__name__)

BODY_HELD_BYTES_MAX: Final = 64 * 1024
"""The bytes of a body that wait for the application. With more, the client has to wait."""
JOINED_BYTES_MAX: Final = 64 * 1024
"""A larger piece is written separately, because joining it with the bytes before it would copy
it.
"""
_WITHOUT_BODY: Final = frozenset((204, 304))


class ClientConnection(Protocol):
    """The parts of the connection that an exchange uses."""

    transport: asyncio.Transport
    scope: dict[str, Any]
    """The settings that all requests of a connection share."""
    writable: asyncio.Future[None] | None
    """Set while the client reads too slowly."""

    def keeps_alive(self) -> bool: ...
    def may_receive(self) -> None:
        """The application wants more of the body. Continue to read."""
        ...

    def date(self) -> bytes: ...


class Http1Exchange:
    """One request and its response."""

    __slots__ = (
        "_body",
        "_chunked",
        "_client",
        "_expects_continue",
        "_head",
        "_left",
        "_start",
        "_told",
        "_wake",
        "body_ended",
        "client_left",
        "ended",
        "keep_alive",
        "started",
    )

    def __init__(self, client: ClientConnection, head: RequestHead) -> None:
        self._client = client
        self._head = head
        self._expects_continue = head.expects_continue
        self._body = b""
        self._wake: asyncio.Future[None] | None = None
        self._start: Message = {}
        self._chunked = False
        self._left: int | None = None
        """The remaining bytes of the response, by its content-length."""
        self._told = False
        """Whether the application has learned that the body has ended."""
        self.body_ended = False
        self.client_left = False
        """Whether the client has closed the connection, or its side of it."""
        self.keep_alive = head.keep_alive
        self.started = False
        self.ended = False

    # ------------------------------------------------------------ from the connection

    def body_received(self, piece: bytes) -> bool:
        """Add bytes of the body. False if the connection should stop reading."""
        if self.ended:
            return True
        self._body = self._body + piece if self._body else piece
        self._notify()
        return len(self._body) < BODY_HELD_BYTES_MAX

    def end_body(self) -> None:
        self.body_ended = True
        self._notify()

    def leave(self) -> None:
        """The client closed its side of the connection."""
        self.client_left = True
        self._notify()

    async def run(self, application: AsgiApplication, error_answer: ErrorAnswer) -> None:
        """Run the application. If the server stops, it cancels this, and the client gets an error
        if the response has not begun.
        """
        status, text = 500, "internal error: the log of this node has the details"
        try:
            await application(self._scope(), self.receive, self.send)
            if not self.ended and not self.client_left:
                logger.error("request without a response", path=self._head.target[:200])
        except asyncio.CancelledError:
            status, text = 503, "this node is stopping: ask another one"
        except Exception:
            logger.exception("request failed", path=self._head.target[:200])
        self._body = b""  # An idle connection still refers to its last exchange.
        if self.started and not self.ended:
            self._client.transport.abort()
        if self.started or self.client_left:
            return
        self.keep_alive = False
        self.answer(status, *error_answer(status, text))

    def answer(self, status: int, headers: Headers, body: bytes) -> None:
        """Send a response that does not come from the application."""
        self._start = {"status": status, "headers": headers}
        self._write(body, more=False)

    # ------------------------------------------------------------ for the application

    def _scope(self) -> Scope:
        head = self._head
        scope = self._client.scope.copy()
        scope["http_version"] = head.version
        scope["method"] = head.method
        scope["path"], scope["raw_path"], scope["query_string"] = parse_target(head.target)
        scope["headers"] = list(head.headers)
        if self.body_ended and len(self._body) <= SMALL_BYTES:
            scope[WHOLE_BODY] = self._body
        return scope

    async def receive(self) -> Message:
        if self._expects_continue and not self.body_ended and not self._body:
            self._expects_continue = False
            self._client.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        while not self._body and not (self.body_ended and not self._told):
            if self.client_left or self.ended:
                return {"type": "http.disconnect"}
            self._client.may_receive()
            self._wake = asyncio.get_running_loop().create_future()
            await self._wake
        body, self._body = self._body, b""
        self._told = self.body_ended
        return {"type": "http.request", "body": body, "more_body": not self.body_ended}

    async def send(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            self._start = message
            return
        while self._client.writable is not None:
            await asyncio.shield(self._client.writable)
        if not self.ended:
            self._write(message.get("body", b""), more=message.get("more_body", False))

    def _notify(self) -> None:
        if self._wake is not None and not self._wake.done():
            self._wake.set_result(None)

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
            self.ended = True
            self._notify()

    def _response_head(self, length: int | None) -> bytes:
        """`length` is that of the body, if all of it is known."""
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

    def _is_without_body(self) -> bool:
        return self._head.method == "HEAD" or self._start["status"] in _WITHOUT_BODY


@lru_cache(1024)
def _status_line(version: str, status: int) -> bytes:
    """The status line in the HTTP version of the client. Handlers may choose codes that have no
    name.
    """
    phrases = {known.value: known.phrase for known in HTTPStatus}
    return f"HTTP/{version} {status} {phrases.get(status, '')}".encode()

"""One request and its response, as ASGI sees them: the part that HTTP/1.x and HTTP/2 share.

    connection ─▶ body_received, end_body, leave ─▶ receive ─▶ application
    connection ◀── the bytes of the protocol     ◀── send   ◀──────┘

The head of a response waits for the first piece of its body, as ASGI asks: most responses are then
one write, and an application that fails in between still gets a proper error out.

Invariant: a client gets a complete response, or can tell that it is incomplete.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from typing import Final

import structlog

from restate_node.runtime.asgi import (
    WHOLE_BODY,
    AsgiApplication,
    ErrorAnswer,
    Headers,
    Message,
    ResponseAborted,
    Scope,
)
from restate_node.runtime.memory_budget import SMALL_BYTES
from restate_node.runtime.real.http.requests import ServerRequestHead, parse_target
from restate_node.runtime.waiters import Waiters

logger = structlog.get_logger(__name__)

BODY_HELD_BYTES_MAX: Final = 64 * 1024
"""The bytes of a body that wait for the application. With more, the client has to wait."""
PIECE_BYTES_MAX: Final = 256 * 1024
"""The application gets this much of a body at a time."""
_WITHOUT_BODY: Final = frozenset((204, 304))


class ServerExchange(ABC):
    """One request and its response."""

    __slots__ = (
        "_body",
        "_changes",
        "_expects_continue",
        "_has_reported_end",
        "_head",
        "_start",
        "body_ended",
        "client_left",
        "ended",
        "keep_alive",
        "started",
    )

    def __init__(self, head: ServerRequestHead) -> None:
        self._head = head
        self._expects_continue = head.expects_continue
        self._body = bytearray()
        self._changes = Waiters()
        self._start: Message = {}
        self._has_reported_end = False
        """Whether the application has learned that the body has ended."""
        self.body_ended = False
        self.client_left = False
        """Whether the client has closed the stream, the connection, or its side of it."""
        self.keep_alive = head.keep_alive
        self.started = False
        self.ended = False

    # ------------------------------------------------------------ from the connection

    def body_received(self, piece: bytes) -> bool:
        """Add bytes of the body. False if the client should wait."""
        if not self.ended:
            self._body += piece
        self._changes.wake()
        return len(self._body) < BODY_HELD_BYTES_MAX

    def end_body(self) -> None:
        self.body_ended = True
        self._changes.wake()

    def leave(self) -> None:
        """Record that the client sends nothing more."""
        self.client_left = True
        self._changes.wake()

    async def run(self, application: AsgiApplication, error_answer: ErrorAnswer, of: Scope) -> None:
        """Run the application for this request. `of` is the ASGI scope of the connection.

        A stopping server cancels this call. The client then gets an error, if the response has not
        begun.
        """
        status, text = 500, "internal error: the log of this node has the details"
        try:
            await application(self._scope(of), self.receive, self.send)
            if not self.started and not self.client_left:
                logger.error("request without a response", path=self._head.target[:200])
        except asyncio.CancelledError:
            status, text = 503, "this node is stopping: ask another one"
        except ResponseAborted as aborted:
            logger.warning("response aborted", path=self._head.target[:200], reason=str(aborted))
        except Exception:
            logger.exception("request failed", path=self._head.target[:200])
        self._body.clear()  # An idle connection still refers to its last exchange.
        if self.started and not self.ended:
            self._cut()
        if self.started or self.client_left:
            return
        self.keep_alive = False
        self.answer(status, *error_answer(status, text))

    def answer(self, status: int, headers: Headers, body: bytes) -> None:
        """Send a response that does not come from the application."""
        self._start = {"status": status, "headers": headers}
        self._write(body, more=False)

    # ------------------------------------------------------------ for the application

    def _scope(self, of_connection: Scope) -> Scope:
        head = self._head
        scope = dict(of_connection)
        scope["http_version"] = head.version
        scope["method"] = head.method
        scope["path"], scope["raw_path"], scope["query_string"] = parse_target(head.target)
        scope["headers"] = list(head.headers)
        if self.body_ended and len(self._body) <= SMALL_BYTES:
            scope[WHOLE_BODY] = bytes(self._body)
        return scope

    async def receive(self) -> Message:
        is_awaited = not (self.body_ended or self._body or self.started or self.client_left)
        if self._expects_continue and is_awaited:
            self._expects_continue = False
            self._send_continue()
        while not self._body and not (self.body_ended and not self._has_reported_end):
            if self.client_left or self.ended:
                return {"type": "http.disconnect"}
            self._make_room()
            await self._changes.wait()
        body = bytes(memoryview(self._body)[:PIECE_BYTES_MAX])
        del self._body[:PIECE_BYTES_MAX]
        is_last = self._has_reported_end = self.body_ended and not self._body
        if not self.body_ended and len(self._body) < BODY_HELD_BYTES_MAX:
            self._make_room()
        return {"type": "http.request", "body": body, "more_body": not is_last}

    @abstractmethod
    async def send(self, message: Message) -> None:
        """Send an ASGI message of the response. Waits while the client reads too slowly."""

    # ------------------------------------------------------------ the protocol

    @abstractmethod
    def _send_continue(self) -> None:
        """Send the status 100."""

    @abstractmethod
    def _make_room(self) -> None:
        """Release backpressure on the client, because little of the request body is buffered."""

    @abstractmethod
    def _write(self, body: bytes, *, more: bool) -> None:
        """Send a piece of the body, after the head if it is the first."""

    @abstractmethod
    def _cut(self) -> None:
        """Break off a response that has begun."""

    def _end(self) -> None:
        self.ended = True
        self._changes.wake()

    def _is_without_body(self) -> bool:
        return self._head.method == "HEAD" or self._start["status"] in _WITHOUT_BODY

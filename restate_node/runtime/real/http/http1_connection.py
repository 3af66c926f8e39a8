"""A connection of an HTTP/1.x client, served in place by the event loop.

    bytes ─▶ RequestReader ─▶ Exchange ─▶ application, one at a time; pipelined requests wait
                          └─▶ BadRequest ─▶ an answer after those before it, then the end

A client may close its side after a request and still read the response. The application gets a
disconnect for it, because most clients that close have left. If it responds all the same, a client
that still reads gets the response.

Most connections carry many short requests. So a connection keeps its task and its timer from one
request to the next.

TCP resets a connection that is closed before everything was read, and the response may be lost with
it. So while a client still sends, only our side is closed, and what arrives is thrown away for
`LINGER_S`.

Invariants: responses keep the order of their requests; a connection without a request is closed
after `keep_alive_s`, one with a part of a request after `head_timeout_s`, and the longest idle one
when another client needs its slot; no byte behind a malformed request is interpreted.
"""

from __future__ import annotations

import asyncio
from collections import deque
from dataclasses import dataclass
from typing import Final, cast

from restate_node.runtime.asgi import Scope
from restate_node.runtime.real.http.connection_manager import LINGER_S, ConnectionManager, scope_of
from restate_node.runtime.real.http.http1_exchange import Http1Exchange
from restate_node.runtime.real.http.http1_requests import (
    END,
    RequestReader,
)
from restate_node.runtime.real.http.requests import BadRequest, ServerRequestHead
from restate_node.runtime.real.sockets.listener import PassOn

PIPELINED_MAX: Final = 64
"""The requests that wait on one connection. With more, the server stops reading it."""


@dataclass
class Http1ConnectionManager(ConnectionManager["Http1ServerConnection"]):
    """The connections of one server in HTTP/1.x. If all slots are taken by connections with
    requests, it accepts others, too, and closes them after their response.
    """

    pass_on: PassOn | None = None

    def accept(self, transport: asyncio.Transport, head: bytes) -> asyncio.BaseProtocol:
        """Serve an open connection from which `head` has been read."""
        connection = Http1ServerConnection(self)
        connection.connection_made(transport)
        connection.data_received(head)
        return connection


class Http1ServerConnection(asyncio.Protocol):
    """One HTTP/1.x connection of a client. It implements `ClientConnection` for its exchanges."""

    transport: asyncio.Transport
    _scope: Scope
    _socket: int
    _received_count = 0

    def __init__(self, clients: Http1ConnectionManager) -> None:
        self._clients = clients
        self._loop = asyncio.get_running_loop()
        self._reader = RequestReader()
        self._incoming: Http1Exchange | None = None
        """The request whose body is arriving or arrived last."""
        self._current: Http1Exchange | None = None
        """The request that the application is answering."""
        self._waiting: deque[Http1Exchange | BadRequest] = deque()
        self._following: asyncio.Future[Http1Exchange | None] | None = None
        """The task of the previous request waits here for the next one. None ends that task."""
        self._idle_until_s: float | None = None
        """When the connection is closed, unless a request arrives."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = 0.0
        self._has_begun = False
        """Whether a part of a request has arrived on an idle connection."""
        self.writable: asyncio.Future[None] | None = None
        self._reading = True
        self._client_ended = False
        self._lingering = False

    # ------------------------------------------------------------ from the event loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports have the methods but not the base class.
        self.transport = cast("asyncio.Transport", transport)
        self._socket = transport.get_extra_info("socket").fileno()
        if (longest_idle := self._clients.connections.take(self)) is not None:
            longest_idle.hang_up()
        self._scope = scope_of(transport)
        self._await_request()

    def data_received(self, data: bytes) -> None:
        if self._lingering:
            return
        self._received_count += 1
        if (pass_on := self._clients.pass_on) and self._may_move() and pass_on(self._socket, data):
            self.transport.close()
            return
        for event in self._reader.feed(data):
            if isinstance(event, ServerRequestHead):
                self._incoming = Http1Exchange(self, event)
                self._enqueue(self._incoming)
            elif isinstance(event, BadRequest):
                self._give_up(event)
            elif self._incoming is not None and event is not END:
                if not self._incoming.body_received(event):
                    self._pause()
            elif self._incoming is not None:
                self._incoming.end_body()
        if self._idle_until_s is not None and self._reader.has_begun != self._has_begun:
            self._await_request()

    def eof_received(self) -> bool:
        """Handle the client's EOF. Returns True to keep the sending side open for a response."""
        self._client_ended = True
        if self._current is None or self._lingering:
            return False
        self._current.leave()
        return self.transport.can_write_eof()

    def connection_lost(self, exc: Exception | None) -> None:
        self._clients.connections.leave(self)
        self._client_ended = True
        self._waiting.clear()
        self._cancel_timer()
        self._hand_over(None)
        self.resume_writing()
        if self._current is not None:
            self._current.leave()

    def pause_writing(self) -> None:
        self.writable = self._loop.create_future()

    def resume_writing(self) -> None:
        if self.writable is not None and not self.writable.done():
            self.writable.set_result(None)
        self.writable = None

    # ------------------------------------------------------------ for exchanges

    def keeps_alive(self) -> bool:
        clients = self._clients
        return not clients.stopping and not clients.connections.is_crowded

    def may_receive(self) -> None:
        if not self._reading:
            self._reading = True
            self.transport.resume_reading()

    def date(self) -> bytes:
        return self._clients.date()

    # ------------------------------------------------------------ for the server

    @property
    def is_busy(self) -> bool:
        return self._current is not None or self.transport.get_write_buffer_size() > 0

    @property
    def progress(self) -> tuple[int, int] | None:
        unsent_bytes = self.transport.get_write_buffer_size()
        if self._current is not None and self._current.body_ended and not unsent_bytes:
            return None
        return self._received_count, unsent_bytes

    def hang_up(self) -> None:
        self._cancel_timer()
        if not self.transport.is_closing():
            self.transport.close()
        self._hand_over(None)
        self._timer = self._loop.call_later(LINGER_S, self.transport.abort)

    # ------------------------------------------------------------ one after another

    def _may_move(self) -> bool:
        """Whether the connection can be passed to another process.

        That needs all its state to be in the socket: it must be plaintext, and idle between a
        complete response and the next request.
        """
        is_idle = self._idle_until_s is not None and not self._has_begun
        is_plain = self._scope["scheme"] == "http"
        has_answered = self._incoming is not None and not self.transport.get_write_buffer_size()
        return is_idle and is_plain and has_answered

    def _enqueue(self, item: Http1Exchange | BadRequest) -> None:
        if self._current is None:
            self._begin(item)
            return
        self._waiting.append(item)
        if len(self._waiting) >= PIPELINED_MAX:
            self._pause()

    def _give_up(self, bad: BadRequest) -> None:
        """Ignore all following bytes. A request whose body is incomplete fails."""
        if self._incoming is not None and not self._incoming.body_ended:
            self._incoming.leave()
        self._enqueue(bad)

    def _begin(self, item: Http1Exchange | BadRequest) -> None:
        self._idle_until_s = None
        if isinstance(item, BadRequest):
            self._refuse(item)
            return
        self._current = item
        self._clients.connections.work(self)
        if self._client_ended:
            item.leave()
        if not self._hand_over(item):
            self._clients.start(self._serve(item))

    def _hand_over(self, exchange: Http1Exchange | None) -> bool:
        """Wake the task that waits for the next request. False if there is none."""
        following, self._following = self._following, None
        if following is None or following.cancelled():
            return False
        following.set_result(exchange)
        return True

    async def _serve(self, exchange: Http1Exchange | None) -> None:
        """Serve this request, and then each later one that finds the connection idle."""
        clients, task = self._clients, asyncio.current_task()
        assert task is not None, "requests run in tasks"
        while exchange is not None:
            try:
                await exchange.run(clients.application, clients.error_answer, self._scope)
            finally:
                self._answered(exchange)
            # A cancellation must not affect the timeouts of the next request.
            if self._idle_until_s is None or clients.stopping or task.cancelling():
                return
            self._following = self._loop.create_future()
            exchange = await self._following

    def _answered(self, exchange: Http1Exchange) -> None:
        self._current = None
        if self.transport.is_closing():
            return
        is_last = exchange.ended and not exchange.keep_alive
        if is_last or (self._client_ended and not self._waiting):
            self._end(all_read=exchange.body_ended)
            return
        self.may_receive()
        if self._waiting:
            self._begin(self._waiting.popleft())
        else:
            self._clients.connections.rest(self)
            self._await_request()

    def _refuse(self, bad: BadRequest) -> None:
        refused = Http1Exchange(self, ServerRequestHead("GET", b"/", "1.1", (), keep_alive=False))
        headers, body = self._clients.error_answer(bad.status, bad.message)
        refused.answer(bad.status, headers, body)
        self._end(all_read=False)

    def _end(self, *, all_read: bool) -> None:
        self._cancel_timer()
        if all_read or self._client_ended:
            self.transport.close()
            return
        self._lingering = True
        self.may_receive()
        if self.transport.can_write_eof():  # TLS has no such half-close
            self.transport.write_eof()
        self._timer = self._loop.call_later(LINGER_S, self.transport.abort)

    def _pause(self) -> None:
        if self._reading:
            self._reading = False
            self.transport.pause_reading()

    def _await_request(self) -> None:
        """Set the deadline for the next request.

        A partly received request gets less time than an idle connection.
        """
        self._has_begun = self._reader.has_begun
        clients = self._clients
        timeout_s = clients.head_timeout_s if self._has_begun else clients.keep_alive_s
        self._idle_until_s = self._loop.time() + timeout_s
        if self._timer is None or self._idle_until_s < self._timer_s:
            self._set_timer(self._idle_until_s)

    def _set_timer(self, at_s: float) -> None:
        self._cancel_timer()
        self._timer, self._timer_s = self._loop.call_at(at_s, self._timer_fired), at_s

    def _timer_fired(self) -> None:
        """Close the connection if its deadline has passed.

        If requests have moved the deadline since the timer was set, set the timer again.
        """
        self._timer = None
        if self._idle_until_s is None:
            return
        if self._idle_until_s > self._timer_s:
            self._set_timer(self._idle_until_s)
        else:
            self.hang_up()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

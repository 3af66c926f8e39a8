"""One stream of HTTP/2: a request and its response, with flow control in both directions.

    DATA ─▶ held, at most one window ─▶ receive ─▶ WINDOW_UPDATE
    send ─▶ unsent ─▶ one frame whenever the connection gives this stream a turn ─▶ DATA

A response may end before its request. Some clients drop the response if the stream is reset while
they send, so the rest of the body is read and discarded, within limits. Clients of gRPC send until
they are reset, which follows the trailers at once (RFC 9113, 8.1).

Invariants: whatever happens here costs this stream and no other; `h2` is not called for a stream
that is closed.
"""

from __future__ import annotations

from time import monotonic
from typing import Final, Protocol

from h2.connection import H2Connection

from restate_node.runtime.asgi import Headers, Message
from restate_node.runtime.memory_budget import MemoryBudget
from restate_node.runtime.real.http.exchange import ServerExchange
from restate_node.runtime.real.http.http2_codes import ErrorCode
from restate_node.runtime.real.http.http2_frames import PAYLOAD_BYTES_MAX
from restate_node.runtime.real.http.http2_requests import malformed
from restate_node.runtime.real.http.http2_window import FIRST_WINDOW_BYTES, ReceiveWindow
from restate_node.runtime.real.http.requests import BadRequest, ServerRequestHead
from restate_node.runtime.waiters import wait_at_most

SEND_TIMEOUT_S: Final = 60.0
"""A stream is reset if its client takes nothing of the response for this long."""
WRONG_LENGTH: Final = malformed("the content-length is not the number of bytes in the body")


class Multiplexer(Protocol):
    """The parts of the connection that an exchange uses."""

    h2: H2Connection
    memory: MemoryBudget | None
    round_trip_s: float

    def flush_soon(self) -> None:
        """Write the frames that `h2` has made."""
        ...

    def reset_stream(self, stream: int, code: ErrorCode) -> None:
        """Send RST_STREAM, even if the client's last frame has just closed the stream."""
        ...

    def ask_for_turns(self, exchange: Http2Exchange) -> None:
        """Call the exchange's `send_frame` whenever there is room, until it returns False."""
        ...

    def reject(self, exchange: Http2Exchange, bad: BadRequest) -> None:
        """End a malformed request."""
        ...

    def date(self) -> bytes: ...


class Http2Exchange(ServerExchange):
    """One request and its response."""

    __slots__ = ("_connection", "_length", "_unsent", "_window", "_window_used_bytes", "stream")

    def __init__(self, connection: Multiplexer, stream: int, head: ServerRequestHead) -> None:
        super().__init__(head)
        self.stream = stream
        self._connection = connection
        self._unsent = memoryview(b"")
        self._length = self._window_used_bytes = 0
        self._window = ReceiveWindow(FIRST_WINDOW_BYTES, connection.memory, monotonic())

    # ------------------------------------------------------------ from the connection

    def data_received(self, data: bytes, flow_bytes: int) -> None:
        """Take the payload of a DATA frame. `flow_bytes` is its flow-control size, with padding."""
        self._window_used_bytes += flow_bytes
        self._length += len(data)
        if self._head.length is not None and self._length > self._head.length:
            self._connection.reject(self, WRONG_LENGTH)
        self.body_received(data)

    def end_body(self) -> None:
        if self._head.length not in (None, self._length):
            self._connection.reject(self, WRONG_LENGTH)
        super().end_body()

    def fail(self, bad: BadRequest, headers: Headers, body: bytes) -> None:
        """Answer a bad request with an error. The application sees a client disconnect."""
        self._body.clear()
        self._has_reported_end = True
        if not self.started and not self.client_left:
            self._start = {"status": bad.status, "headers": headers}
            self._write(body, more=bad.resets_stream)  # A closed stream could not be reset.
        # Also after an early response: the error must not depend on when the bad frame arrives.
        if bad.resets_stream or not self.ended:
            self.reset(ErrorCode.PROTOCOL_ERROR)
            self._end()

    def close_window(self) -> None:
        """Stop granting window, because the application reads no more."""
        self._window.close()

    def leave(self) -> None:
        """Record that the stream is closed in both directions."""
        self._unsent = memoryview(b"")
        super().leave()

    def window_opened(self) -> None:
        if self._unsent:
            self._connection.ask_for_turns(self)

    def send_frame(self) -> bool:
        """Send the next frame of the body. False if there is no more, or no window for it."""
        h2 = self._connection.h2
        if not self._unsent or (window := h2.local_flow_control_window(self.stream)) <= 0:
            return False
        size = min(window, PAYLOAD_BYTES_MAX)
        frame, self._unsent = bytes(self._unsent[:size]), self._unsent[size:]
        h2.send_data(self.stream, frame, end_stream=self.ended and not self._unsent)
        if not self._unsent:
            self._unsent = memoryview(b"")  # An empty slice would keep the whole body in memory.
            self._changes.wake()
        return bool(self._unsent)

    async def finish(self, rest_bytes_max: int, rest_timeout_s: float) -> None:
        """Send the rest of the response, then discard the unread rest of the request body."""
        await self._sent()
        if not self.body_ended and not self.client_left:
            await wait_at_most(rest_timeout_s, self._discard(rest_bytes_max))
            self._stop_request()

    async def _discard(self, bytes_max: int) -> None:
        self._window_used_bytes = 0
        self._allow(bytes_max)
        while not self.body_ended and not self.client_left and self._window_used_bytes < bytes_max:
            await self._changes.wait()

    # ------------------------------------------------------------ for the application

    async def send(self, message: Message) -> None:
        """Send an ASGI message of the response.

        If the call is cancelled, its data is still sent before the next message.
        """
        await self._sent()
        if self.ended or self.client_left:
            return
        match message["type"]:
            case "http.response.start":
                self._start = message
                if message.get("trailers"):  # Clients of gRPC may wait for it before they send.
                    self._write(b"", more=True)
            case "http.response.trailers":
                self._send_headers(message["headers"], ends=True)
                self._end()
                self._stop_request()
            case _:
                more = message.get("more_body") or self._start.get("trailers")
                self._write(message.get("body", b""), more=bool(more))
                await self._sent()

    async def _sent(self) -> None:
        while unsent_bytes := len(self._unsent):
            await wait_at_most(SEND_TIMEOUT_S, self._until_sent())
            if len(self._unsent) == unsent_bytes:
                self.reset(ErrorCode.CANCEL)

    async def _until_sent(self) -> None:
        while self._unsent:
            await self._changes.wait()

    # ------------------------------------------------------------ frames

    def _send_continue(self) -> None:
        self._send_headers([(b":status", b"100")], ends=False)

    def _make_room(self) -> None:
        taken_bytes = self._window_used_bytes - len(self._body)
        self._window_used_bytes -= taken_bytes
        if self._window.take(taken_bytes):
            length, round_trip_s = self._head.length, self._connection.round_trip_s
            rest_bytes = None if length is None else length - self._length + len(self._body)
            self._allow(self._window.renew(monotonic(), round_trip_s, rest_bytes))

    def _allow(self, more_bytes: int) -> None:
        if more_bytes and not self.client_left and not self.body_ended:
            self._connection.h2.increment_flow_control_window(more_bytes, self.stream)
            self._connection.flush_soon()

    def _write(self, body: bytes, *, more: bool) -> None:
        if self._is_without_body():
            body = b""
        if not self.started:
            self.started = True
            head = (b":status", b"%d" % self._start["status"]), (b"date", self._connection.date())
            self._send_headers((*head, *self._start["headers"]), ends=not more and not body)
        elif not more and not body:
            self._connection.h2.end_stream(self.stream)
            self._connection.flush_soon()
        if not more:
            self._end()
        self._unsent = memoryview(body)
        self.window_opened()

    def _send_headers(self, headers: Headers, *, ends: bool) -> None:
        self._connection.h2.send_headers(self.stream, headers, end_stream=ends)
        self._connection.flush_soon()

    def _cut(self) -> None:
        self.reset(ErrorCode.INTERNAL_ERROR)

    def _stop_request(self) -> None:
        """Ask a client that still sends to stop, and to keep the response."""
        if not self.body_ended:
            self.reset(ErrorCode.NO_ERROR)

    def reset(self, code: ErrorCode) -> None:
        """End the stream in both directions."""
        if not self.client_left:
            self._connection.reset_stream(self.stream, code)
            self.leave()

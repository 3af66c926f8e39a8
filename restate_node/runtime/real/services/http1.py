"""One HTTP/1.1 connection to a service: one exchange at a time, then the next.

    request    head and whole body in one write if the caller had finished by then (content-length),
               else chunked, a chunk per turn of the loop
    response   content-length, chunked, or until the service hangs up

A service that closes an idle connection may do so just when the next request leaves. Such a request
counts as not seen, and is repeated on another connection. The header `Keep-Alive` tells how
long a service waits; the connection is closed before that.

Reading from the socket pauses when the unread bytes reach the size of a stream's window. Aborting
an exchange closes the connection: HTTP/1.1 has no other way. So does a response that ends while
bytes of its request are unsent, because the service may never read them.

Driven by the event loop; `pool` is the only user.
"""

from __future__ import annotations

import asyncio
import re
from typing import Final, cast

from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser

from restate_node.runtime.real.services.send_buffer import Buffer, SendBuffer
from restate_node.runtime.real.services.stream import (
    CLOSED_WHILE_IDLE_S,
    Peer,
    PoolCallbacks,
    ServiceStream,
    ServiceTransportOptions,
)
from restate_node.runtime.services import (
    FailureCause,
    HttpVersion,
    RequestHead,
    ResponseHead,
    ServiceError,
)
from restate_node.runtime.timeouts import Timeouts

LAST_CHUNK: Final = b"0\r\n\r\n"
FRAMING: Final = frozenset({"connection", "content-length", "host", "transfer-encoding"})
"""The headers about framing, which this module sets itself."""
KEEP_ALIVE: Final = re.compile(r"timeout=([0-9]{1,9})")
KEEP_ALIVE_MARGIN_S: Final = 1.0


class Http1Stream(ServiceStream):
    """One exchange on an HTTP/1.1 connection."""

    __slots__ = ("_connection", "finished", "head", "out")

    def __init__(self, connection: Http1Connection, head: RequestHead) -> None:
        super().__init__(connection.loop)
        self._connection = connection
        self.head = head
        self.out = SendBuffer()
        self.finished = False

    @property
    def unsent_bytes(self) -> int:
        return self.out.size_bytes + self._connection.socket_unsent_bytes(self)

    def send(self, data: bytes) -> None:
        assert not self.finished
        if self._connection.is_open(self) and not (self.is_refused or self.ended):
            self.out.add(data)
            self._connection.flush_soon()

    def finish(self) -> None:
        if not self.finished:
            self.finished = True
            self._connection.flush_soon()

    def release(self) -> None:
        self.release_within(self._connection.options.release_timeout_ms, self._connection.timeouts)

    def abort(self) -> None:
        self._connection.cancel(self)

    def _must_wait(self) -> bool:
        return self.out.size_bytes > self._connection.options.unsent_high_bytes

    def _taken(self, flow_bytes: int) -> None:
        self._connection.taken(self)


class Http1Connection(asyncio.Protocol):
    """An HTTP/1.1 `ServiceConnection`. It also implements asyncio's and the parser's callbacks."""

    def __init__(self, peer: Peer, options: ServiceTransportOptions, pool: PoolCallbacks) -> None:
        self.peer = peer
        self.options = options
        self._pool = pool
        self.loop = asyncio.get_running_loop()
        self.timeouts = Timeouts(self.loop)
        self._transport: asyncio.Transport | None = None
        self._stream: Http1Stream | None = None
        self.room = 0
        """The number of exchanges that may be opened: 1 while the connection is open and idle. It
        is a plain field, since a pool reads hundreds for one call."""
        self._parser = HttpResponseParser(self)
        self._used = self._was_idle = self._is_within_message = False
        self._opened_at = 0.0
        self.last_heard = self.loop.time()
        self.unanswered_since: float | None = None
        self.is_suspected = False
        """Never true: during its one exchange, the connection has no room anyway."""
        # Sending.
        self._head_sent = self._request_sent = self._chunked = False
        self._flush_is_due = self._write_paused = False
        # Receiving.
        self._fields: list[tuple[bytes, bytes]] = []
        self._last_fields: list[tuple[bytes, bytes]] = []
        self._last_head = ResponseHead(0, (), HttpVersion.HTTP_1_1)
        """The head that `_last_fields` gave. Most responses of a service have the same head."""
        self._head_bytes = 0
        self._interim = self._reading_paused = False
        """Whether the last head had a status of 1xx, so that another head follows."""
        self._idle_timeout_s = options.idle_timeout_ms / 1000

    # ------------------------------------------------------------ ServiceConnection

    @property
    def capacity(self) -> int:
        return 1

    async def ready(self) -> None:
        """Return at once, as HTTP/1.1 has no handshake. Raises ServiceUnreachable if closed."""
        if self._transport is None:
            raise self.peer.unreachable(FailureCause.CLOSED, "the service closed the connection")

    def open_stream(self, head: RequestHead) -> Http1Stream:
        assert self.room
        text = head.method + head.path + "".join(map("".join, head.headers))
        if "\r" in text or "\n" in text or "\0" in text:
            detail = "a header of the request contains a line break"
            raise self.peer.unreachable(FailureCause.PROTOCOL, detail)
        self.room = 0
        self.timeouts.cancel(self._close_idle)
        if self._is_within_message:  # The service has sent more than its response.
            self._parser, self._is_within_message = HttpResponseParser(self), False
        self._was_idle, self._used = self._used, True
        self._opened_at = self.unanswered_since = self.loop.time()
        self._head_sent = self._request_sent = self._chunked = False
        self._fields, self._head_bytes = [], 0
        self._stream = Http1Stream(self, head)
        self.flush_soon()
        return self._stream

    def suspect(self) -> None:
        if self._stream is None:
            self._close_idle()

    def close(self, reason: str) -> None:
        self._lost(self.peer.broken(FailureCause.CLOSED, reason))

    # ------------------------------------------------------------ for the stream

    def is_open(self, stream: Http1Stream) -> bool:
        return self._stream is stream

    def socket_unsent_bytes(self, stream: Http1Stream) -> int:
        if self._transport is None or self._stream is not stream:
            return 0
        return self._transport.get_write_buffer_size()

    def cancel(self, stream: Http1Stream) -> None:
        """Close the connection, unless the exchange is complete."""
        if self._stream is stream:
            detail = "the exchange was aborted"
            self._lost(self.peer.broken(FailureCause.ABORTED, detail), at_once=True)

    def taken(self, stream: Http1Stream) -> None:
        """Resume reading, because the caller has taken the buffered bytes."""
        if self._reading_paused and self._stream is stream and self._transport is not None:
            self._reading_paused = False
            self._transport.resume_reading()

    # ------------------------------------------------------------ sending

    def flush_soon(self) -> None:
        if not self._flush_is_due:
            self._flush_is_due = True
            self.loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_is_due = False
        stream = self._stream
        if self._transport is None or stream is None or self._write_paused or self._request_sent:
            return
        parts: list[Buffer] = []
        if not self._head_sent:
            self._head_sent = True
            self._chunked = not stream.finished
            parts.append(self._request_head(stream))
        body = stream.out.take(self.options.write_bytes_max)
        if body:
            parts.extend(
                (f"{len(body):x}\r\n".encode(), body, b"\r\n") if self._chunked else (body,)
            )
        if stream.finished and not stream.out.size_bytes:
            self._request_sent = True
            if self._chunked:
                parts.append(LAST_CHUNK)
        if parts:
            self._transport.write(b"".join(parts))
        if stream.out.size_bytes <= self.options.unsent_low_bytes:
            stream.wake()
        if self._request_sent:
            self._through_perhaps()
        elif stream.out.size_bytes and not self._write_paused:
            self.flush_soon()

    def _request_head(self, stream: Http1Stream) -> bytes:
        head, uri = stream.head, self.peer.uri
        host = dict(head.headers).get("host", uri.authority)
        lines = [f"{head.method} {head.path} HTTP/1.1", f"host: {host}"]
        lines += [f"{name}: {value}" for name, value in head.headers if name not in FRAMING]
        if self._chunked:
            lines.append("transfer-encoding: chunked")
        elif stream.out.size_bytes or head.method not in ("GET", "HEAD"):
            lines.append(f"content-length: {stream.out.size_bytes}")
        return "\r\n".join([*lines, "", ""]).encode("latin-1", "replace")

    def pause_writing(self) -> None:
        self._write_paused = True

    def resume_writing(self) -> None:
        self._write_paused = False
        self.flush_soon()

    # ------------------------------------------------------------ receiving

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports have the methods but not the base class.
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(self.options.write_bytes_max)
        # TLS reads ahead during a pause, and uvloop drops those bytes if the connection then ends.
        if limit_read_ahead := getattr(transport, "set_read_buffer_limits", None):
            limit_read_ahead(1, 0)
        self.room = 1

    def data_received(self, data: bytes) -> None:
        self.last_heard, self.unanswered_since = self.loop.time(), None
        stream = self._stream
        if stream is None or stream.ended:
            detail = "response data without an open request"
            self._lost(self.peer.broken(FailureCause.PROTOCOL, detail))
            return
        if not stream.has_head:
            self._head_bytes += len(data)
        try:
            self._parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade) as error:
            detail = f"violated HTTP/1.1: {error} ({data[:16]!r})"
            self._lost(self.peer.broken(FailureCause.PROTOCOL, " ".join(detail.split())))
            return
        if not stream.has_head and self._head_bytes > self.options.response_head_bytes_max:
            detail = f"response head above {self.options.response_head_bytes_max} bytes"
            self._lost(self.peer.broken(FailureCause.TOO_LARGE, detail))
        elif self._stream is stream and stream.unread_bytes >= self.options.stream_window_bytes:
            # Not if these bytes have completed the exchange: nothing would resume the connection.
            assert self._transport is not None
            self._reading_paused = True
            self._transport.pause_reading()

    def eof_received(self) -> bool:
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        stream = self._stream
        if exc is None and stream is not None and stream.has_head and not self._has_length():
            # The end of the connection is the end of such a body.
            stream.end_received()
        detail = "the service closed the connection" if exc is None else f"connection lost: {exc}"
        if self._closed_while_idle():
            self._lost(self.peer.unreachable(FailureCause.CLOSED, detail))
        else:
            self._lost(self.peer.broken(FailureCause.CLOSED, detail))

    def _has_length(self) -> bool:
        """Whether the response says where its body ends."""
        names = {name for name, _ in self._last_head.headers}
        return "content-length" in names or "transfer-encoding" in names

    def _closed_while_idle(self) -> bool:
        """Whether the service hung up before it saw the request."""
        elapsed_s = self.loop.time() - self._opened_at
        return self._was_idle and not self._head_bytes and elapsed_s < CLOSED_WHILE_IDLE_S

    # ------------------------------------------------------------ callbacks of the parser

    def on_message_begin(self) -> None:
        self._is_within_message = True

    def on_header(self, name: bytes, value: bytes) -> None:
        self._fields.append((name, value))

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        fields, self._fields = self._fields, []
        self._interim = status < 200
        if self._stream is not None and not self._stream.ended and not self._interim:
            if status != self._last_head.status or fields != self._last_fields:
                self._read_head(status, fields)
            self._stream.head_received(self._last_head)

    def _read_head(self, status: int, fields: list[tuple[bytes, bytes]]) -> None:
        texts = [(key.decode("latin-1").lower(), value.decode("latin-1")) for key, value in fields]
        self._last_fields = fields
        self._last_head = ResponseHead(status, tuple(texts), HttpVersion.HTTP_1_1)
        for name, text in texts:
            if name == "keep-alive" and (found := KEEP_ALIVE.search(text)):
                wait_s = max(int(found[1]) - KEEP_ALIVE_MARGIN_S, 0.0)
                self._idle_timeout_s = min(wait_s, self._idle_timeout_s)

    def on_body(self, body: bytes) -> None:
        if self._stream is not None and not self._stream.ended:
            self._stream.bytes_received(body, len(body))

    def on_message_complete(self) -> None:
        self._is_within_message = False
        stream = self._stream
        if self._interim or stream is None:
            return
        stream.end_received()
        if stream.unsent_bytes:
            self.cancel(stream)
        elif not self._parser.should_keep_alive():
            self.close("the service closes after this")
        else:
            self._through_perhaps()

    # ------------------------------------------------------------ ends

    def _through_perhaps(self) -> None:
        """If both sides have finished, keep the connection for reuse.

        If the service answers early, nothing happens until the caller ends the request.
        """
        stream = self._stream
        if stream is None or not (stream.is_over and self._request_sent):
            return
        self._stream = None
        self._free_socket()
        self.room = 1
        self.timeouts.set(self._idle_timeout_s, self._close_idle)
        self._pool.room_changed()

    def _close_idle(self) -> None:
        self.close("connection was idle")

    def _free_socket(self) -> None:
        """Free the socket for the next exchange. The stream keeps the bytes that it received."""
        if self._reading_paused and self._transport is not None:
            self._reading_paused = False
            self._transport.resume_reading()

    def _lost(self, error: ServiceError, *, at_once: bool = False) -> None:
        """Close the connection, and report it to the stream and the pool. Idempotent."""
        transport, self._transport = self._transport, None
        if transport is None:
            return
        transport.abort() if at_once else transport.close()
        self.room = 0
        self.timeouts.cancel(self._close_idle)
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.failed(error)
            stream.out.clear()
            stream.wake()
        self._pool.connection_closed(self)

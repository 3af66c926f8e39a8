"""A connection of an HTTP/2 client, served in place by the event loop. `h2` keeps the state of the
protocol, and `http2_exchange` each request.

    bytes ─▶ FrameReader ─▶ h2 ─▶ events ─▶ exchanges ─▶ application, a task for each
    bytes ◀── one write in a turn ◀── h2 ◀── one frame of each waiting response, round after round

    a client that …                               gets
    sends frames faster than they are handled     `TURN_S_MAX` in a turn; the rest waits in TCP
    sends pings or requests, and reads nothing    cut off, at `UNREAD_BYTES_MAX`
    opens more streams than announced             REFUSED_STREAM for those
    resets streams faster than their tasks end    the same, beyond `ABANDONED_MAX`
    sends a malformed head, length or trailer     an error for that request, then its reset
    violates the framing                          GOAWAY with the error, then the end
    has no request, or answers no ping            closed after the timeout

Invariants: a body that the application does not read blocks only its own stream, because the window
of the connection is always open; a client learns by GOAWAY which requests have not begun.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Iterable
from time import monotonic
from typing import Final, cast

import structlog
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import ProtocolError, StreamClosedError
from h2.settings import SettingCodes, Settings
from hpack import Decoder, HeaderTuple

from restate_node.runtime.asgi import Scope
from restate_node.runtime.real.http.connection_manager import LINGER_S, scope_of
from restate_node.runtime.real.http.http2_codes import ErrorCode
from restate_node.runtime.real.http.http2_exchange import Http2Exchange
from restate_node.runtime.real.http.http2_frames import (
    ANY_STREAM,
    FrameReader,
    FrameTooLarge,
    goaway,
    rst_stream,
    stream_of_open_head,
)
from restate_node.runtime.real.http.http2_manager import Http2ConnectionManager
from restate_node.runtime.real.http.http2_requests import (
    HEAD_BYTES_MAX,
    are_trailers,
    malformed,
    parse_fields,
)
from restate_node.runtime.real.http.http2_window import GROWN_BYTES_MAX, UNKNOWN_ROUND_TRIP_S
from restate_node.runtime.real.http.requests import BadRequest, ServerRequestHead
from restate_node.runtime.real.time_slicing import TURN_S_MAX

logger = structlog.get_logger(__name__)

ABANDONED_MAX: Final = 1000
"""The most tasks of one connection that may still run although their streams are closed."""
UNREAD_BYTES_MAX: Final = 4 * 1024 * 1024
"""The most bytes that a client may leave unread. Bodies wait much earlier, so only heads and
confirmations can pile up to this."""
JOINED_BYTES_MAX: Final = 64 * 1024
"""The most bytes that are buffered until the loop's turn ends, so that frames leave in one
write."""
WINDOW_BYTES: Final = 4 * GROWN_BYTES_MAX
"""The flow-control window of the whole connection. It is the windows of the streams that limit the
memory."""
TABLE_BYTES_MAX: Final = 4096
"""The size limit of HPACK's table of the headers that were sent before."""
DECODED_BYTES_MAX: Final = 4 * HEAD_BYTES_MAX
"""Up to this size a head is decoded and gets 431. A larger one costs the connection."""
SETTINGS_MAX: Final = 64
_UNKNOWN_REQUEST: Final = ServerRequestHead("GET", b"/", "2", (), length=None)
_BAD_TRAILERS: Final = malformed("a trailer is malformed: it is not valid in HTTP/2")


class _HeaderDecoder(Decoder):
    """An HPACK decoder that hides the decoded headers from `h2`.

    `h2` would close the whole connection for a wrong content length.
    """

    last: list[tuple[bytes, bytes]]

    def decode(self, data: bytes, raw: bool = False) -> Iterable[HeaderTuple]:
        self.last = cast("list[tuple[bytes, bytes]]", super().decode(data, raw))
        return ()


class _Protocol(H2Connection):
    """`h2` with our limits."""

    MAX_CLOSED_STREAMS = 4096


class Http2ServerConnection(asyncio.Protocol):
    """One HTTP/2 connection of a client. It implements `Multiplexer` for its exchanges."""

    def __init__(self, clients: Http2ConnectionManager, transport: asyncio.Transport) -> None:
        self._clients = clients
        self._transport = transport
        self._loop = asyncio.get_running_loop()
        self._scope: Scope = {**scope_of(transport), "extensions": {"http.response.trailers": {}}}
        self.h2: H2Connection = _Protocol(
            H2Configuration(
                client_side=False, validate_inbound_headers=False, validate_outbound_headers=False
            )
        )
        self.h2.decoder = self._fields = _HeaderDecoder(DECODED_BYTES_MAX)
        self.memory = clients.memory
        self.round_trip_s = UNKNOWN_ROUND_TRIP_S
        self._opened_s = monotonic()
        self._frames = FrameReader()
        self._exchanges: dict[int, Http2Exchange] = {}
        """By stream, until their tasks end."""
        self._senders: OrderedDict[Http2Exchange, None] = OrderedDict()
        """The exchanges that have a body to send, in the order of their turns."""
        self._unwritten = bytearray()
        self._received_count = 0
        self._is_greeted = False
        self._is_reading = self._is_writable = self._has_heard = True
        self._idle_timer = self._loop.call_later(clients.head_timeout_s, self.hang_up)
        self._ping_timer: asyncio.TimerHandle | None = None

    # ------------------------------------------------------------ from the event loop

    def data_received(self, data: bytes) -> None:
        self._has_heard = True
        self._received_count += 1
        self._frames.feed(data)
        if self._is_reading:
            self._take_frames()

    def connection_lost(self, exc: Exception | None) -> None:
        self._clients.connections.leave(self)
        self._abandon()

    def pause_writing(self) -> None:
        self._is_writable = False

    def resume_writing(self) -> None:
        self._is_writable = True
        self._loop.call_soon(self._give_turns)

    # ------------------------------------------------------------ for the server

    @property
    def is_busy(self) -> bool:
        return bool(self._exchanges or self._unwritten or self._transport.get_write_buffer_size())

    @property
    def progress(self) -> tuple[int, int] | None:
        if any(one.body_ended and one not in self._senders for one in self._exchanges.values()):
            return None
        return self._received_count, self._transport.get_write_buffer_size()

    def announce_stop(self) -> None:
        if self._is_greeted:
            self._write(goaway(ANY_STREAM))

    def hang_up(self, code: ErrorCode = ErrorCode.NO_ERROR) -> None:
        if self._is_greeted:
            self._write(goaway(self.h2.highest_inbound_stream_id, code))
        self._close()

    # ------------------------------------------------------------ receiving

    def _take_frames(self) -> None:
        """Handle received frames for one time slice. Reading resumes only when all are handled."""
        try:
            is_done = self._take_frames_until(monotonic() + TURN_S_MAX)
        except FrameTooLarge:
            self.hang_up(ErrorCode.FRAME_SIZE_ERROR)
        except ProtocolError as error:
            logger.debug("client violates HTTP/2", server=self._clients.name, reason=repr(error))
            self._close()  # after the GOAWAY that `h2` has made
        except Exception:
            logger.exception("connection failed", server=self._clients.name)
            self.hang_up(ErrorCode.INTERNAL_ERROR)
        else:
            self.flush_soon()
            self._read(is_done)

    def _take_frames_until(self, deadline_s: float) -> bool:
        """Handle the frames that have arrived. Returns False if the deadline has passed first."""
        while not self._transport.is_closing() and (frame := self._frames.next()) is not None:
            if not self._is_greeted:
                self._greet()
            if exchange := self._exchanges.get(stream_of_open_head(frame) or 0):
                exchange.reset(ErrorCode.PROTOCOL_ERROR)  # trailers that do not end the request
            for event in self.h2.receive_data(frame):
                self._handle(event)
            if monotonic() > deadline_s:
                return False
        return True

    def _read(self, wanted: bool) -> None:
        if self._transport.is_closing():
            return
        if not wanted:
            self._loop.call_soon(self._take_frames)
        if wanted != self._is_reading:
            self._is_reading = wanted
            (self._transport.resume_reading if wanted else self._transport.pause_reading)()

    def _greet(self) -> None:
        self._is_greeted = True
        limits = {
            SettingCodes.MAX_CONCURRENT_STREAMS: self._clients.streams_max,
            SettingCodes.MAX_HEADER_LIST_SIZE: HEAD_BYTES_MAX,
        }
        self.h2.local_settings = Settings(client=False, initial_values=limits)
        self.h2.initiate_connection()
        # A client may exceed the limit before it knows it. `h2` would end the connection for that.
        del self.h2.local_settings[SettingCodes.MAX_CONCURRENT_STREAMS]
        self._open_window()
        self._ping_later()
        if self._clients.stopping:
            self.announce_stop()

    def _handle(self, event: events.Event) -> None:
        exchange = self._exchanges.get(getattr(event, "stream_id", 0))
        match event:
            case events.RequestReceived():
                self._begin(event.stream_id, self._fields.last)
            case events.TrailersReceived() if exchange and not are_trailers(self._fields.last):
                self.reject(exchange, _BAD_TRAILERS)
            case events.DataReceived() if exchange:
                exchange.data_received(event.data, event.flow_controlled_length)
                self._open_window()
            case events.StreamEnded() if exchange:
                exchange.end_body()
            case events.StreamReset() if exchange:
                self._senders.pop(exchange, None)
                exchange.leave()
            case events.WindowUpdated() if exchange:
                exchange.window_opened()
            case events.WindowUpdated():
                self._give_turns()
            case events.RemoteSettingsChanged():
                self._follow_settings()
            case events.SettingsAcknowledged():
                self.round_trip_s = monotonic() - self._opened_s
            case _:
                pass

    def _follow_settings(self) -> None:
        """Limit what `h2` takes from the client's settings.

        Otherwise it would use an HPACK table of any size that a client offers, and keep any number
        of unknown settings.
        """
        if len(self.h2.remote_settings) > SETTINGS_MAX:
            self.hang_up(ErrorCode.ENHANCE_YOUR_CALM)
        if self.h2.encoder.header_table_size > TABLE_BYTES_MAX:
            self.h2.encoder.header_table_size = TABLE_BYTES_MAX
        for exchange in self._exchanges.values():
            exchange.window_opened()

    def _open_window(self) -> None:
        used_bytes = WINDOW_BYTES - self.h2.inbound_flow_control_window
        if used_bytes >= WINDOW_BYTES // 4:
            self.h2.increment_flow_control_window(used_bytes)

    # ------------------------------------------------------------ requests

    def _begin(self, stream: int, fields: list[tuple[bytes, bytes]]) -> None:
        if not self._has_room():
            self.h2.reset_stream(stream, ErrorCode.REFUSED_STREAM)
            return
        self._idle_timer.cancel()
        self._clients.connections.work(self)
        head = parse_fields(fields)
        known = _UNKNOWN_REQUEST if isinstance(head, BadRequest) else head
        exchange = self._exchanges[stream] = Http2Exchange(self, stream, known)
        if isinstance(head, BadRequest):
            self.reject(exchange, head)
        self._clients.start(self._serve(exchange))

    def reject(self, exchange: Http2Exchange, bad: BadRequest) -> None:
        exchange.fail(bad, *self._clients.error_answer(bad.status, bad.message))

    def _has_room(self) -> bool:
        """Whether the stream that has just arrived fits within the limit of concurrent streams."""
        tasks, streams_max = len(self._exchanges), self._clients.streams_max
        if tasks < streams_max:
            return True
        return tasks < streams_max + ABANDONED_MAX and self.h2.open_inbound_streams <= streams_max

    async def _serve(self, exchange: Http2Exchange) -> None:
        clients = self._clients
        try:
            if not exchange.ended:
                await exchange.run(clients.application, clients.error_answer, self._scope)
            exchange.close_window()
            await exchange.finish(clients.rest_bytes_max, clients.rest_timeout_s)
        finally:
            del self._exchanges[exchange.stream]
            self._senders.pop(exchange, None)
            if not self._exchanges and not self._transport.is_closing():
                clients.connections.rest(self)
                self._idle_timer = self._loop.call_later(clients.keep_alive_s, self.hang_up)

    # ------------------------------------------------------------ sending

    def date(self) -> bytes:
        return self._clients.date()

    def ask_for_turns(self, exchange: Http2Exchange) -> None:
        self._senders[exchange] = None
        self._give_turns()

    def _give_turns(self) -> None:
        """Send one frame of each waiting response, so that small ones do not wait for large
        ones.
        """
        while self._senders and self._is_writable and self.h2.outbound_flow_control_window > 0:
            exchange, _ = self._senders.popitem(last=False)
            if exchange.send_frame():
                self._senders[exchange] = None
            self.flush_soon()

    def reset_stream(self, stream: int, code: ErrorCode) -> None:
        try:
            self.h2.reset_stream(stream, code)
        except StreamClosedError:
            self._write(rst_stream(stream, code))
        self.flush_soon()

    def flush_soon(self) -> None:
        was_empty = not self._unwritten
        self._unwritten += self.h2.data_to_send()
        if len(self._unwritten) >= JOINED_BYTES_MAX:
            self._write()
        elif self._unwritten and was_empty:
            self._loop.call_soon(self._write)

    def _write(self, own_frame: bytes = b"") -> None:
        data = b"".join((self._unwritten, self.h2.data_to_send(), own_frame))
        self._unwritten.clear()
        if not data or self._transport.is_closing():
            return
        self._transport.write(data)
        if self._transport.get_write_buffer_size() > UNREAD_BYTES_MAX:
            logger.debug("client does not read", server=self._clients.name)
            self._transport.abort()

    # ------------------------------------------------------------ the end

    def _ping_later(self) -> None:
        if self._clients.ping_interval_s is not None:
            self._ping_timer = self._loop.call_later(self._clients.ping_interval_s, self._ping)

    def _ping(self) -> None:
        self._has_heard = False
        self.h2.ping(bytes(8))
        self._write()
        self._ping_timer = self._loop.call_later(self._clients.ping_timeout_s, self._check_answer)

    def _check_answer(self) -> None:
        if self._has_heard:
            self._ping_later()
        else:
            self._transport.abort()

    def _close(self) -> None:
        self._write()
        self._abandon()
        if not self._transport.is_closing():
            self._transport.close()
            self._idle_timer = self._loop.call_later(LINGER_S, self._transport.abort)

    def _abandon(self) -> None:
        """End all streams and timers."""
        self._idle_timer.cancel()
        if self._ping_timer is not None:
            self._ping_timer.cancel()
        self._senders.clear()
        for exchange in self._exchanges.values():
            exchange.leave()

"""The client's side of one HTTP/2 connection, as far as services need it: frames in, frames out,
no I/O. `jh2` decodes the headers, in Rust.

    receive ─▶ bytes ─▶ frames ─▶ events: ResponseReceived, DataReceived, StreamEnded, Goaway …
    send_… ───▶ frames ─▶ data_to_send ─▶ the socket, once in a turn of the loop

The libraries keep a machine for each stream, an object for each frame and flag, and undo much of it
in the next step: 70 µs of an exchange, which is a tenth of a call; this takes 18. It is short,
because there is one user of it: no server's side, no push, no priorities.

A violation by the peer ends the connection, with a GOAWAY that carries the error code: a service
that violates the protocol in one exchange is not trusted with the others. A GOAWAY of the peer is
an event and does not end the connection, because streams that the peer has begun may still finish.

Invariants
    1. Memory is bounded by the windows that were given: a peer that exceeds one is cut off.
    2. No frame above `FRAME_BYTES_MAX`, no head above `head_bytes_max`, is waited for.
    3. A stream that is over is forgotten; frames that come late for it change nothing.

Driven by `http2`.
"""

# pyright: reportMissingTypeStubs=false
from __future__ import annotations

from collections.abc import Callable, Iterable
from struct import Struct
from typing import Any, Final, TypeAlias

import msgspec
from jh2 import _hazmat as hpack

from restate_node.runtime.real.http.hpack_blocks import NO_TABLE, encode_block, is_whole
from restate_node.runtime.real.http.http2_codes import ErrorCode, Flag, FrameType, Setting
from restate_node.runtime.real.services.send_buffer import Buffer
from restate_node.runtime.services import HttpVersion, ResponseHead

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FRAME_BYTES_MAX: Final = 16 * 1024
"""The size limit of any frame: the default of the standard, which this side never raises."""
WINDOW_BYTES: Final = 65_535
WINDOW_BYTES_MAX: Final = 2**31 - 1
STREAM_ID_MASK: Final = 0x7FFF_FFFF
STREAMS_MAX: Final = 2**31 - 1
"""The limit for streams until the peer announces its own."""
TABLE_BYTES: Final = 4096
"""The size of the table of headers, until the peer announces its own."""
HEADER_BYTES: Final = 9
PING_BYTES: Final = 8

_HEADER = Struct(">BHBBI")
_SETTING = Struct(">HI")
_U32 = Struct(">I")
_GOAWAY = Struct(">II")

RawField: TypeAlias = tuple[bytes, bytes, bool]
"""Name, value, and whether it is sensitive: the encoder must not put it into its table."""


class ResponseReceived(msgspec.Struct, frozen=True):
    """The response begins. Informational responses and trailers make no event."""

    stream: int
    fields: list[RawField]


class DataReceived(msgspec.Struct, frozen=True):
    """The peer has sent a DATA frame. `flow_bytes` is what flow control counts: padding too."""

    stream: int
    data: bytes
    flow_bytes: int


class StreamEnded(msgspec.Struct, frozen=True):
    """The peer has ended its side of the stream."""

    stream: int


class StreamReset(msgspec.Struct, frozen=True):
    """The peer has reset the stream."""

    stream: int
    code: int


class WindowUpdated(msgspec.Struct, frozen=True):
    """The peer has enlarged the send window of a stream, or of the connection if `stream` is 0."""

    stream: int


class SettingsChanged(msgspec.Struct, frozen=True):
    """The peer has sent new settings. Its limits may have changed, and the windows of streams."""


class Pong(msgspec.Struct, frozen=True):
    """The peer has answered a ping."""


class Goaway(msgspec.Struct, frozen=True):
    """The peer is leaving, and does not process streams above `last_stream`."""

    last_stream: int
    code: int
    text: str


Event: TypeAlias = (
    ResponseReceived
    | DataReceived
    | StreamEnded
    | StreamReset
    | WindowUpdated
    | SettingsChanged
    | Pong
    | Goaway
)


class Http2ProtocolError(Exception):
    """The peer violates the standard, or does not speak HTTP/2. The caller sends the GOAWAY that is
    ready in `data_to_send`, and closes the connection.
    """

    def __init__(self, code: ErrorCode, text: str) -> None:
        super().__init__(text)
        self.code = code


class _Stream(msgspec.Struct, gc=False):
    """The windows of a stream, and which of its sides have finished."""

    send_window: int
    receive_window: int
    finished: bool
    """Whether this side has sent END_STREAM."""
    has_head: bool = False
    ended: bool = False
    """Whether the peer has sent END_STREAM."""


class Http2Client:
    """The state of one HTTP/2 client connection. Calls for streams that are over have no effect."""

    def __init__(self, stream_window_bytes: int, head_bytes_max: int) -> None:
        self.streams_max = STREAMS_MAX
        self.frame_bytes_max = FRAME_BYTES_MAX
        """The largest payload that this side sends; the peer's limit allows it."""
        self.is_confirmed = False
        """Whether the peer has acknowledged our settings."""
        self._stream_window = stream_window_bytes
        self._head_bytes_max = head_bytes_max
        self._table_update = b""
        """The table size update that begins the next request: a peer that has shrunk its table
        expects a confirmation."""
        self._checked_block = b""
        """The last block of the peer. The next one is usually equal, and needs no check then."""
        self._decoder = hpack.Decoder(head_bytes_max)
        self._streams: dict[int, _Stream] = {}
        self._next_stream = 1
        self._their_stream_window = WINDOW_BYTES
        self._send_window = self._receive_window = WINDOW_BYTES
        self._out: list[Buffer] = []
        self._in = b""
        self._has_settings = False
        self._head_under_way: tuple[int, int, bytes] | None = None
        """Stream, flags and block of a head whose last CONTINUATION has not arrived."""

    # ------------------------------------------------------------ sending

    @property
    def has_data_to_send(self) -> bool:
        return bool(self._out)

    def data_to_send(self) -> bytes:
        """All frames since the last call."""
        out, self._out = self._out, []
        return b"".join(out)

    def initiate(self) -> None:
        """Queue the first bytes of the connection."""
        settings = (
            (Setting.ENABLE_PUSH, 0),
            (Setting.INITIAL_WINDOW_SIZE, self._stream_window),
            (Setting.MAX_HEADER_LIST_SIZE, self._head_bytes_max),
        )
        self._out.append(PREFACE)
        self._frame(FrameType.SETTINGS, 0, 0, b"".join(_SETTING.pack(*one) for one in settings))

    def open_stream(self, fields: Iterable[tuple[str, str]], last: bool = False) -> int:
        """Begin a request, and return its stream number. With `last`, the request has no body."""
        number, self._next_stream = self._next_stream, self._next_stream + 2
        self._streams[number] = _Stream(self._their_stream_window, self._stream_window, last)
        block, self._table_update = self._table_update + encode_block(fields), b""
        kind, size, ends = FrameType.HEADERS, self.frame_bytes_max, Flag.END_STREAM if last else 0
        while len(block) > size:
            self._frame(kind, ends, number, block[:size])
            kind, block, ends = FrameType.CONTINUATION, block[size:], 0
        self._frame(kind, Flag.END_HEADERS | ends, number, block)
        return number

    def window(self, number: int) -> int:
        """The number of bytes that flow control lets this stream send now."""
        stream = self._streams.get(number)
        return 0 if stream is None else min(stream.send_window, self._send_window)

    def send_data(self, number: int, data: Buffer, last: bool) -> None:
        """Send data that fits the window. `last` ends the request."""
        stream = self._streams.get(number)
        if stream is None:
            return
        size = len(data)
        stream.send_window -= size
        self._send_window -= size
        assert min(stream.send_window, self._send_window) >= 0 or not data, "the window is closed"
        if size > self.frame_bytes_max:
            data = self._send_full_frames(number, memoryview(data))
        self._frame(FrameType.DATA, Flag.END_STREAM if last else 0, number, data)
        stream.finished = last
        if last and stream.ended:
            del self._streams[number]

    def _send_full_frames(self, number: int, data: memoryview) -> memoryview:
        """Send `data` in full frames, except for its last frame, whose payload is returned."""
        size = self.frame_bytes_max
        header = _HEADER.pack(size >> 16, size & 0xFFFF, FrameType.DATA, 0, number)
        while len(data) > size:
            self._out += header, data[:size]
            data = data[size:]
        return data

    def send_trailers(self, number: int, fields: Iterable[tuple[str, str]]) -> None:
        """End a request with fields that fit one frame."""
        stream = self._streams.get(number)
        if stream is None:
            return
        block, self._table_update = self._table_update + encode_block(fields), b""
        self._frame(FrameType.HEADERS, Flag.END_HEADERS | Flag.END_STREAM, number, block)
        stream.finished = True
        if stream.ended:
            del self._streams[number]

    def reset(self, number: int, code: ErrorCode) -> None:
        """Reset a stream with this error code."""
        if self._streams.pop(number, None) is not None:
            self._frame(FrameType.RST_STREAM, 0, number, _U32.pack(code))

    def ping(self, payload: bytes) -> None:
        assert len(payload) == PING_BYTES
        self._frame(FrameType.PING, 0, 0, payload)

    def give_back(self, count: int, number: int = 0) -> None:
        """Enlarge the receive window of a stream by `count` bytes. Stream 0 is the connection."""
        if number == 0:
            self._receive_window += count
        elif number in self._streams:
            self._streams[number].receive_window += count
        else:
            return
        self._frame(FrameType.WINDOW_UPDATE, 0, number, _U32.pack(count))

    def _frame(self, kind: int, flags: int, stream: int, payload: Buffer) -> None:
        size = len(payload)
        self._out.append(_HEADER.pack(size >> 16, size & 0xFFFF, kind, flags, stream))
        if payload:
            self._out.append(payload)

    # ------------------------------------------------------------ receiving

    def receive(self, data: bytes) -> list[Event]:
        """Decode bytes into events, in order. Pieces may have any size. Raises
        Http2ProtocolError.
        """
        data = self._in + data if self._in else data
        events: list[Event] = []
        position = 0
        try:
            while position + HEADER_BYTES <= len(data):
                high, low, kind, flags, stream = _HEADER.unpack_from(data, position)
                size = high << 16 | low
                if size > FRAME_BYTES_MAX:
                    text = f"frame of {size} bytes, {FRAME_BYTES_MAX} allowed"
                    raise Http2ProtocolError(ErrorCode.FRAME_SIZE_ERROR, text)
                end = position + HEADER_BYTES + size
                if end > len(data):
                    break
                if self._head_under_way is not None or not self._has_settings:
                    self._check_order(kind)
                if (take := _TAKES.get(kind)) is not None:
                    take(self, flags, stream & STREAM_ID_MASK, data[end - size : end], events)
                position = end
        except Http2ProtocolError as violation:
            self._frame(FrameType.GOAWAY, 0, 0, _GOAWAY.pack(0, violation.code))
            raise
        self._in = data[position:]
        return events

    def _check_order(self, kind: int) -> None:
        if not self._has_settings and kind != FrameType.SETTINGS:
            raise _violation("the first frame is not SETTINGS")
        if self._head_under_way is not None and kind != FrameType.CONTINUATION:
            raise _violation("another frame between HEADERS and CONTINUATION")

    def _data(self, flags: int, number: int, payload: bytes, events: list[Event]) -> None:
        stream, size = self._known(number), len(payload)
        self._receive_window -= size
        if stream is not None:
            stream.receive_window -= size
            if not stream.has_head or stream.ended:
                raise _violation("DATA before the response head or after END_STREAM")
        if self._receive_window < 0 or (stream is not None and stream.receive_window < 0):
            raise Http2ProtocolError(ErrorCode.FLOW_CONTROL_ERROR, "DATA exceeds the window")
        data = _unpadded(payload) if flags & Flag.PADDED else payload
        events.append(DataReceived(number, data, size))
        if flags & Flag.END_STREAM and stream is not None:
            self._ended(number, stream, events)

    def _headers(self, flags: int, number: int, payload: bytes, events: list[Event]) -> None:
        block = _unpadded(payload) if flags & Flag.PADDED else payload
        if flags & Flag.PRIORITY:
            block = block[5:]
        if flags & Flag.END_HEADERS:
            self._whole_head(flags, number, block, events)
        else:
            self._head_under_way = number, flags, block

    def _continuation(self, flags: int, number: int, payload: bytes, events: list[Event]) -> None:
        if self._head_under_way is None or self._head_under_way[0] != number:
            raise _violation("CONTINUATION without HEADERS before it")
        _, first_flags, block = self._head_under_way
        block += payload
        if len(block) > self._head_bytes_max:
            text = f"response head above {self._head_bytes_max} bytes"
            raise Http2ProtocolError(ErrorCode.ENHANCE_YOUR_CALM, text)
        if flags & Flag.END_HEADERS:
            self._head_under_way = None
            self._whole_head(first_flags, number, block, events)
        else:
            self._head_under_way = number, first_flags, block

    def _whole_head(self, flags: int, number: int, block: bytes, events: list[Event]) -> None:
        """Decode a header block, even for a closed stream: it may change the HPACK table."""
        if block != self._checked_block and not is_whole(block):
            raise Http2ProtocolError(ErrorCode.COMPRESSION_ERROR, "incomplete header block")
        self._checked_block = block
        try:
            fields: Any = self._decoder.decode(block, True)
        except (hpack.HPACKError, hpack.OversizedHeaderListError) as error:
            raise Http2ProtocolError(ErrorCode.COMPRESSION_ERROR, str(error)) from None
        stream = self._known(number)
        if stream is None:
            return
        if stream.ended:
            raise _violation("HEADERS after END_STREAM")
        ends = bool(flags & Flag.END_STREAM)
        if not stream.has_head and (ends or not _is_informational(fields)):
            stream.has_head = True
            events.append(ResponseReceived(number, fields))
        if ends:
            self._ended(number, stream, events)

    def _ended(self, number: int, stream: _Stream, events: list[Event]) -> None:
        stream.ended = True
        if stream.finished:
            del self._streams[number]
        events.append(StreamEnded(number))

    def _reset(self, flags: int, number: int, payload: bytes, events: list[Event]) -> None:
        code = _u32(payload)
        if self._known(number) is not None:
            del self._streams[number]
            events.append(StreamReset(number, code))

    def _settings(self, flags: int, number: int, payload: bytes, events: list[Event]) -> None:
        if len(payload) % _SETTING.size:
            raise Http2ProtocolError(ErrorCode.FRAME_SIZE_ERROR, "incomplete SETTINGS frame")
        if flags & Flag.ACK:
            self.is_confirmed = True
            return
        self._has_settings = True
        for name, value in _SETTING.iter_unpack(payload):
            self._set(name, value)
        self._frame(FrameType.SETTINGS, Flag.ACK, 0, b"")
        events.append(SettingsChanged())

    def _set(self, name: int, value: int) -> None:
        match name:
            case Setting.HEADER_TABLE_SIZE if value < TABLE_BYTES:
                self._table_update = NO_TABLE
            case Setting.MAX_CONCURRENT_STREAMS:
                self.streams_max = value
            case Setting.MAX_FRAME_SIZE:
                if not FRAME_BYTES_MAX <= value < 1 << 24:
                    raise _violation(f"invalid SETTINGS_MAX_FRAME_SIZE {value}")
                self.frame_bytes_max = min(value, 4 * FRAME_BYTES_MAX)
            case Setting.INITIAL_WINDOW_SIZE:
                if value > WINDOW_BYTES_MAX:
                    text = f"invalid SETTINGS_INITIAL_WINDOW_SIZE {value}"
                    raise Http2ProtocolError(ErrorCode.FLOW_CONTROL_ERROR, text)
                for stream in self._streams.values():
                    stream.send_window += value - self._their_stream_window
                self._their_stream_window = value
            case _:
                pass

    def _push(self, flags: int, number: int, payload: bytes, events: list[Event]) -> None:
        raise _violation("PUSH_PROMISE received although push is disabled")

    def _ping(self, flags: int, number: int, payload: bytes, events: list[Event]) -> None:
        if len(payload) != PING_BYTES:
            raise Http2ProtocolError(
                ErrorCode.FRAME_SIZE_ERROR, f"PING is not {PING_BYTES} bytes long"
            )
        if flags & Flag.ACK:
            events.append(Pong())
        else:
            self._frame(FrameType.PING, Flag.ACK, 0, payload)

    def _goaway(self, flags: int, number: int, payload: bytes, events: list[Event]) -> None:
        if len(payload) < _GOAWAY.size:
            raise Http2ProtocolError(ErrorCode.FRAME_SIZE_ERROR, "incomplete GOAWAY frame")
        last_stream, code = _GOAWAY.unpack_from(payload)
        text = payload[_GOAWAY.size : _GOAWAY.size + 200].decode("utf-8", "replace")
        events.append(Goaway(last_stream & STREAM_ID_MASK, code, text))

    def _window_update(self, flags: int, number: int, payload: bytes, events: list[Event]) -> None:
        count = _u32(payload) & STREAM_ID_MASK
        if count == 0:
            raise _violation("WINDOW_UPDATE with increment 0")
        if number == 0:
            self._send_window += count
            window = self._send_window
        else:
            stream = self._known(number)
            if stream is None:
                return
            stream.send_window += count
            window = stream.send_window
        if window > WINDOW_BYTES_MAX:
            raise Http2ProtocolError(
                ErrorCode.FLOW_CONTROL_ERROR, "flow-control window above 2^31-1"
            )
        events.append(WindowUpdated(number))

    def _known(self, number: int) -> _Stream | None:
        """Look up a stream; None if it is closed. Raises Http2ProtocolError if never opened."""
        stream = self._streams.get(number)
        if stream is None and (number % 2 == 0 or number >= self._next_stream):
            raise _violation(f"frame for stream {number}, which was never opened")
        return stream


_Take: TypeAlias = Callable[[Http2Client, int, int, bytes, list[Event]], None]
_TAKES: Final[dict[int, _Take]] = {
    FrameType.DATA: Http2Client._data,  # pyright: ignore[reportPrivateUsage]
    FrameType.HEADERS: Http2Client._headers,  # pyright: ignore[reportPrivateUsage]
    FrameType.RST_STREAM: Http2Client._reset,  # pyright: ignore[reportPrivateUsage]
    FrameType.SETTINGS: Http2Client._settings,  # pyright: ignore[reportPrivateUsage]
    FrameType.PUSH_PROMISE: Http2Client._push,  # pyright: ignore[reportPrivateUsage]
    FrameType.PING: Http2Client._ping,  # pyright: ignore[reportPrivateUsage]
    FrameType.GOAWAY: Http2Client._goaway,  # pyright: ignore[reportPrivateUsage]
    FrameType.WINDOW_UPDATE: Http2Client._window_update,  # pyright: ignore[reportPrivateUsage]
    FrameType.CONTINUATION: Http2Client._continuation,  # pyright: ignore[reportPrivateUsage]
}
"""The handler of each frame type. Frames of other types are ignored, as the standard requires."""


def _violation(text: str) -> Http2ProtocolError:
    return Http2ProtocolError(ErrorCode.PROTOCOL_ERROR, text)


def _u32(payload: bytes) -> int:
    if len(payload) != _U32.size:
        raise Http2ProtocolError(
            ErrorCode.FRAME_SIZE_ERROR, f"payload is not {_U32.size} bytes long"
        )
    return _U32.unpack(payload)[0]


def _unpadded(payload: bytes) -> bytes:
    if not payload or payload[0] >= len(payload):
        raise _violation("padding exceeds the frame")
    return payload[1 : len(payload) - payload[0]]


def _is_informational(fields: list[RawField]) -> bool:
    return bool(fields) and fields[0][0] == b":status" and fields[0][1][:1] == b"1"


def response_head(raw_fields: list[RawField]) -> ResponseHead | None:
    """The head of a response. None if the fields have no valid status."""
    status, fields = 0, list[tuple[str, str]]()
    for name, value, _ in raw_fields:
        if name == b":status" and value.isdigit():
            status = int(value)
        elif not name.startswith(b":"):
            fields.append((name.decode("latin-1"), value.decode("latin-1")))
    return ResponseHead(status, tuple(fields), HttpVersion.HTTP_2) if 100 <= status <= 999 else None

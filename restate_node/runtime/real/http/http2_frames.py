"""Splits the bytes of an HTTP/2 client into frames, before `h2` sees them one by one.

    DATA 1 "ab" | DATA 1 "cd" | GOAWAY | PING   ─▶   DATA 1 "abcd" | PING

Neighbouring DATA frames of a stream are joined. Clients of gRPC send a frame for each message, and
`h2` takes more time for a frame than the node for an ingested record. Frame boundaries mean
nothing, and flow control counts only payloads.

GOAWAY passes by `h2` in both directions, because `h2` takes it for the end of the connection. But
open streams may complete after it (RFC 9113, 6.8). That of a client only forbids pushes, which this
server never makes, so it is left out.

Pure. Driven by `http2_connection`.
"""

from __future__ import annotations

import struct
from typing import Final

from restate_node.runtime.real.http.http2_codes import ErrorCode, Flag, FrameType

PREFACE_BYTES: Final = 24
PAYLOAD_BYTES_MAX: Final = 16 * 1024
"""The size limit of a frame's payload. Every endpoint accepts this size, and this server no larger
one."""
ANY_STREAM: Final = 2**31 - 1
"""As the last stream of a GOAWAY: the requests that are on their way will be served."""
_HEAD: Final = struct.Struct(">IBI")
"""Length (24 bits) with type (8 bits), flags, stream."""
_GOAWAY: Final = struct.Struct(">II")


class FrameTooLarge(Exception):
    """The client announces a frame above the limit. The caller ends the connection."""


class FrameReader:
    """Reads the frames of one connection. The preface counts as the first."""

    def __init__(self) -> None:
        self._data = bytearray()
        self._has_preface = False

    def feed(self, data: bytes) -> None:
        self._data += data

    def next(self) -> bytes | None:
        """The next frame, b"" for a skipped frame, or None if incomplete. Raises FrameTooLarge."""
        if not self._has_preface:
            self._has_preface = len(self._data) >= PREFACE_BYTES
            return self._take(PREFACE_BYTES) if self._has_preface else None
        if (head := self._head_of_whole_frame()) is None:
            return None
        length, kind, flags, stream = head
        frame = self._take(_HEAD.size + length)
        if kind == FrameType.GOAWAY and not stream & ANY_STREAM:  # `h2` rejects any other.
            return b""
        if kind == FrameType.DATA and not flags and self._data:
            payload = self._joined(frame[_HEAD.size :], stream)
            return _HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload
        return frame

    def _joined(self, first: bytes, stream: int) -> bytearray:
        payload = bytearray(first)
        while (head := self._head_of_whole_frame()) and head[1:] == (FrameType.DATA, 0, stream):
            if not 0 < head[0] <= PAYLOAD_BYTES_MAX - len(payload):
                break
            payload += self._take(_HEAD.size + head[0])[_HEAD.size :]
        return payload

    def _head_of_whole_frame(self) -> tuple[int, int, int, int] | None:
        """Length, type, flags and stream of the next frame, once all of it has arrived."""
        if len(self._data) < _HEAD.size:
            return None
        word, flags, stream = _HEAD.unpack_from(self._data)
        length, kind = divmod(word, 256)
        if length > PAYLOAD_BYTES_MAX:
            raise FrameTooLarge
        return (length, kind, flags, stream) if len(self._data) >= _HEAD.size + length else None

    def _take(self, count: int) -> bytes:
        taken = bytes(self._data[:count])
        del self._data[:count]
        return taken


def stream_of_open_head(frame: bytes) -> int | None:
    """The stream of a HEADERS frame that does not end its request. None for other frames."""
    if frame and frame[3] == FrameType.HEADERS and not frame[4] & Flag.END_STREAM:
        return _HEAD.unpack_from(frame)[2] & ANY_STREAM
    return None


def rst_stream(stream: int, code: ErrorCode) -> bytes:
    """Encode a RST_STREAM frame."""
    return _HEAD.pack(4 << 8 | FrameType.RST_STREAM, 0, stream) + code.to_bytes(4)


def goaway(last_stream: int, code: ErrorCode = ErrorCode.NO_ERROR) -> bytes:
    """Encode a GOAWAY frame.

    It tells the client to open no more streams, and to retry those above `last_stream`.
    """
    return _HEAD.pack(_GOAWAY.size << 8 | FrameType.GOAWAY, 0, 0) + _GOAWAY.pack(last_stream, code)

"""Joins neighbouring DATA frames of one HTTP/2 stream, before hypercorn sees them.

    DATA 1 "ab" | DATA 1 "cd" | PING | DATA 1 "ef"   ─▶   DATA 1 "abcd" | PING | DATA 1 "ef"

Clients of gRPC send a frame for each message, and hypercorn takes more time for a frame than the
node for an ingested record. Frame boundaries mean nothing, and flow control counts only payloads.
Frames that are incomplete or have flags pass unchanged.
"""

from __future__ import annotations

import struct
from typing import Final

PREFACE_BYTES: Final = 24
PAYLOAD_BYTES_MAX: Final = 16 * 1024
"""Every endpoint accepts frames of this size."""
_HEAD: Final = struct.Struct(">IBI")
"""Length (24 bits) with type (8 bits), flags, stream. The type of DATA is 0."""


class DataFrameJoiner:
    """Processes all bytes that the client of one connection sends."""

    def __init__(self) -> None:
        self._passing_bytes = PREFACE_BYTES
        """The rest of a frame whose beginning has passed."""
        self._head = b""
        """An incomplete head."""

    def feed(self, piece: bytes) -> bytes:
        """Return the bytes with neighbouring DATA frames joined."""
        data, position = self._head + piece, self._passing_bytes
        parts = [data[:position]]
        while position + _HEAD.size <= len(data):
            frame, position = _next_frame(data, position)
            parts.append(frame)
        self._head, self._passing_bytes = data[position:], max(0, position - len(data))
        return b"".join(parts)


def _next_frame(data: bytes, start: int) -> tuple[bytes, int]:
    """The frame at `start` with those that can join it, and where the last of them ends."""
    first_word, _, first_stream = _HEAD.unpack_from(data, start)
    payload, position = bytearray(), start
    while position + _HEAD.size <= len(data):
        word, flags, stream = _HEAD.unpack_from(data, position)
        length, kind = divmod(word, 256)
        end = position + _HEAD.size + length
        fits = end <= len(data) and len(payload) + length <= PAYLOAD_BYTES_MAX
        if kind or flags or stream != first_stream or not fits:
            break
        payload += data[end - length : end]
        position = end
    if position > start:
        return _HEAD.pack(len(payload) << 8, 0, first_stream) + payload, position
    end = start + _HEAD.size + (first_word >> 8)
    return data[start:end], end

"""Compresses the events for a stream's reader that has a backlog.

Events are ten times as large as their text.

Each piece is compressed by itself. So it can be decoded at once, and a waiting reader holds no
compressor. Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

import re
import struct
import zlib
from typing import Final

from restate_node.types.execution.streams import RESPONSE_HEADERS

PLAIN_BYTES_MAX: Final = 4096
"""The most bytes with which an uncompressed response begins. More show that the reader has a
backlog."""
_ACCEPTS_GZIP: Final = re.compile(r"\bgzip\b(?!\s*;\s*q=0(?![.0]*[1-9]))", re.IGNORECASE)
_GZIP_HEADER: Final = b"\x1f\x8b\x08\0\0\0\0\0\0\xff"
_LAST_BLOCK: Final = b"\x03\0"


class ResponseEncoder:
    """The content encoding of one response."""

    def __init__(self, accept_encoding: str, first: bytes) -> None:
        """Choose the encoding from `accept_encoding` and the size of the `first` events.

        The events are only measured here, not sent.
        """
        self._is_gzip = len(first) > PLAIN_BYTES_MAX and bool(_ACCEPTS_GZIP.search(accept_encoding))
        self._checksum = 0
        self._size_bytes = 0

    @property
    def headers(self) -> dict[str, str]:
        return RESPONSE_HEADERS | ({"content-encoding": "gzip"} if self._is_gzip else {})

    def encode(self, events: bytes) -> bytes:
        """Encode these events as the next bytes of the response body."""
        if not (self._is_gzip and events):
            return events
        header = b"" if self._size_bytes else _GZIP_HEADER
        self._checksum = zlib.crc32(events, self._checksum)
        self._size_bytes += len(events)
        compressor = zlib.compressobj(wbits=-zlib.MAX_WBITS)
        return header + compressor.compress(events) + compressor.flush(zlib.Z_SYNC_FLUSH)

    def finish(self) -> bytes:
        """The bytes that end the response body: the gzip trailer, or nothing."""
        if not self._size_bytes:
            return b""
        return _LAST_BLOCK + struct.pack("<II", self._checksum, self._size_bytes % (1 << 32))

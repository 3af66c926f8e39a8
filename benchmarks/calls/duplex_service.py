"""Serves the handlers of `workloads` over HTTP/2, in both directions at once.

It is as much of HTTP/2 as a server needs who trusts its client, because a library would take as
long as the node. It decodes no headers: the only request without a body is the discovery.
"""

from __future__ import annotations

import asyncio
import struct
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final, cast

from benchmarks.calls.sleeping_service import HOST, VERSION
from benchmarks.calls.workloads import MANIFEST, Attempt

DATA, HEADERS, RESET, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
END_STREAM = ACK = 1
END_HEADERS: Final = 4
PREFACE_BYTES: Final = 24
FIRST_WINDOW_BYTES: Final = 65_535
WINDOW_BYTES: Final = 1 << 30
FRAME_BYTES_MAX: Final = 16_384
INITIAL_WINDOW_SIZE: Final = 4
_SETTING: Final = struct.Struct(">HI")
FRAME_HEAD: Final = struct.Struct(">IBI")


@asynccontextmanager
async def duplex_service(port: int) -> AsyncIterator[str]:
    """Serve as long as the context lasts; gives the URI to register."""
    transports: list[asyncio.Transport] = []
    loop = asyncio.get_running_loop()
    server = await loop.create_server(lambda: _Connection(transports), HOST, port)
    try:
        yield f"http://{HOST}:{port}/"
    finally:
        server.close()
        for transport in transports:
            transport.close()


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return FRAME_HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


def _head(stream: int, content_type: str) -> bytes:
    """In HPACK: the status 200, and a literal `content-type`."""
    block = b"\x88\x0f\x10" + bytes([len(content_type)]) + content_type.encode()
    return frame(HEADERS, END_HEADERS, stream, block)


class _Connection(asyncio.Protocol):
    _transport: asyncio.Transport

    def __init__(self, transports: list[asyncio.Transport]) -> None:
        self._transports = transports
        self._unread = b""
        self._skipped = PREFACE_BYTES
        self._attempts: dict[int, Attempt] = {}
        self._unsent: deque[bytes] = deque()
        self._window = FIRST_WINDOW_BYTES
        self._first_stream_window = FIRST_WINDOW_BYTES
        self._used_by_stream: dict[int, int] = {}
        self._received_bytes = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transports.append(self._transport)
        settings = _SETTING.pack(INITIAL_WINDOW_SIZE, WINDOW_BYTES)
        self._transport.write(frame(SETTINGS, 0, 0, settings))
        self._open_window(WINDOW_BYTES)

    def data_received(self, data: bytes) -> None:
        data, start = self._unread + data, self._skipped
        while start + FRAME_HEAD.size <= len(data):
            sized, flags, stream = FRAME_HEAD.unpack_from(data, start)
            if (end := start + FRAME_HEAD.size + (sized >> 8)) > len(data):
                break
            self._take(sized & 0xFF, flags, stream, data[start + FRAME_HEAD.size : end])
            start, self._skipped = end, 0
        self._unread = data if self._skipped else data[start:]
        self._send()

    def _take(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == DATA:
            self._continue(stream, payload, bool(flags & END_STREAM))
        elif kind == HEADERS and flags & END_STREAM:
            self._unsent.append(_head(stream, "application/vnd.restate.endpointmanifest.v3+json"))
            self._unsent.append(frame(DATA, END_STREAM, stream, MANIFEST))
        elif kind == HEADERS:
            self._attempts[stream] = Attempt()
            self._used_by_stream[stream] = 0
            self._unsent.append(_head(stream, f"application/vnd.restate.invocation.v{VERSION}"))
        elif kind == RESET:
            self._attempts.pop(stream, None)
            self._used_by_stream.pop(stream, None)
        elif kind == WINDOW_UPDATE and stream == 0:
            self._window += int.from_bytes(payload)
        elif kind == WINDOW_UPDATE and stream in self._used_by_stream:
            self._used_by_stream[stream] -= int.from_bytes(payload)
        elif kind == SETTINGS and not flags & ACK:
            settings = dict(_SETTING.iter_unpack(payload))
            self._first_stream_window = settings.get(INITIAL_WINDOW_SIZE, self._first_stream_window)
            self._transport.write(frame(SETTINGS, ACK, 0, b""))
        elif kind == PING and not flags & ACK:
            self._transport.write(frame(PING, ACK, 0, payload))

    def _continue(self, stream: int, data: bytes, is_last: bool) -> None:
        self._received_bytes += len(data)
        if self._received_bytes > WINDOW_BYTES // 2:
            self._open_window(self._received_bytes)
            self._received_bytes = 0
        if (attempt := self._attempts.get(stream)) and (out := attempt.receive(data, is_last)):
            for start in range(0, len(out), FRAME_BYTES_MAX):
                end = start + FRAME_BYTES_MAX
                flags = END_STREAM if attempt.has_ended and end >= len(out) else 0
                self._unsent.append(frame(DATA, flags, stream, out[start:end]))
            if attempt.has_ended:
                del self._attempts[stream]

    def _open_window(self, size_bytes: int) -> None:
        self._transport.write(frame(WINDOW_UPDATE, 0, 0, size_bytes.to_bytes(4)))

    def _send(self) -> None:
        frames: list[bytes] = []
        while self._unsent and self._spend_windows(self._unsent[0]):
            frames.append(self._unsent.popleft())
        self._transport.write(b"".join(frames))

    def _spend_windows(self, unsent: bytes) -> bool:
        """False if the frame must wait for a window."""
        sized, flags, stream = FRAME_HEAD.unpack_from(unsent)
        size_bytes = sized >> 8 if sized & 0xFF == DATA else 0
        used_bytes = self._used_by_stream.get(stream, 0) + size_bytes
        if size_bytes > self._window or used_bytes > self._first_stream_window:
            return False
        self._window -= size_bytes
        if flags & END_STREAM:
            self._used_by_stream.pop(stream, None)
        elif stream in self._used_by_stream:
            self._used_by_stream[stream] = used_bytes
        return True

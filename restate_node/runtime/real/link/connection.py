"""A link: a connection on which both sides open streams.

    kind:u8 │ stream:i64le │ length:u32le │ payload

Each side gives positive numbers to the streams that it opens, and knows those of the other side by
their negatives. So the two sides are the same code. The frames of one turn of the loop leave in one
system call.

A link has no timeout: the kernel reports the end of the other process, and one that only waits at a
breakpoint must keep its link.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from struct import Struct
from typing import Final, cast

from restate_node.runtime.real.link.stream import FrameKind, LinkStream

FRAME_HEAD: Final = Struct("<BqI")
PAYLOAD_BYTES_MAX: Final = 16 * 1024 * 1024
"""Only heads can be larger than a window."""
READ_BYTES: Final = 256 * 1024
"""The size of a link's buffer. Without one, asyncio maps as much new memory for each read."""


class LinkConnection(asyncio.BufferedProtocol):
    """One end of a link."""

    def __init__(self, serve: Callable[[LinkConnection, LinkStream], None]) -> None:
        """`serve` gets each stream that the other side opens, once its head is there."""
        self._serve = serve
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._outgoing: list[bytes] = []
        self._buffer = memoryview(bytearray(READ_BYTES))
        self._incomplete = b""
        self._opened_count = 0
        self.asked: dict[int, LinkStream] = {}
        """The streams that this side has opened, oldest first."""
        self.served: dict[int, LinkStream] = {}
        self.closed = asyncio.Event()

    @property
    def is_open(self) -> bool:
        return not self.closed.is_set()

    def open(self, method: str, path: str, headers: Iterable[tuple[str, str]] = ()) -> LinkStream:
        """Begin a request. On a closed link, the stream is broken."""
        self._opened_count += 1
        stream = self._add(self._opened_count, self.asked)
        if not self.is_open:
            stream.end()
        stream.start(method, path, tuple(headers))
        return stream

    def close(self) -> None:
        """Send what the socket takes at once, and break all streams. Idempotent."""
        if self._transport is not None:
            self._flush()
            self._transport.abort()
        self.connection_lost(None)

    def _add(self, number: int, streams: dict[int, LinkStream]) -> LinkStream:
        forget = partial(streams.__delitem__, number)
        stream = streams[number] = LinkStream(partial(self._write, number), forget)
        return stream

    def _write(self, number: int, kind: int, payload: bytes) -> None:
        if not self._outgoing:
            self._loop.call_soon(self._flush)
        self._outgoing += FRAME_HEAD.pack(kind, number, len(payload)), payload

    def _flush(self) -> None:
        outgoing, self._outgoing = self._outgoing, []
        if outgoing and self._transport is not None and not self._transport.is_closing():
            self._transport.write(b"".join(outgoing))

    def _take(self, kind: int, number: int, payload: bytes) -> None:
        stream = (self.asked if number > 0 else self.served).get(number)
        if stream is not None:
            stream.take(kind, payload)
        elif kind == FrameKind.HEAD and number < 0:
            stream = self._add(number, self.served)
            stream.take(kind, payload)
            self._serve(self, stream)

    # ------------------------------------------------------------ asyncio.BufferedProtocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        data, position = self._incomplete + self._buffer[:nbytes], 0
        try:
            while len(data) - position >= FRAME_HEAD.size:
                kind, number, length = FRAME_HEAD.unpack_from(data, position)
                if kind > FrameKind.RESET or length > PAYLOAD_BYTES_MAX:
                    raise ValueError("the other side speaks another protocol")
                start = position + FRAME_HEAD.size
                if len(data) - start < length:
                    break
                position = start + length
                self._take(kind, -number, data[start:position])
        except ValueError:
            self.close()
        self._incomplete = data[position:]

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self.closed.set()
        for stream in (*self.asked.values(), *self.served.values()):
            stream.end()

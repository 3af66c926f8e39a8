"""A link: a connection on which both sides open streams.

    kind:u8 │ stream:i64le │ length:u32le │ payload

Each side gives positive numbers to the streams that it opens, and knows those of the other side by
their negatives. So the two sides are the same code. The frames of one turn of the loop leave in one
write. A side ignores frames of a kind that it does not know, so later releases can add some.

A link has no timeout of its own. Where the kernel does not report the end of the other side, the
owner sends pings, and counts the seconds of silence with `count_silence`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from math import inf
from struct import Struct
from typing import Final, Protocol, cast

from restate_node.runtime.link.stream import FrameKind, LinkStream

FRAME_HEAD: Final = Struct("<BqI")
HEAD_BYTES: Final = FRAME_HEAD.size
_read_head, _write_head = FRAME_HEAD.unpack_from, FRAME_HEAD.pack
PAYLOAD_BYTES_MAX: Final = 16 * 1024 * 1024
"""The size limit of a frame's payload. Only heads can be larger than a window. Four bytes of text
decode to a length above this limit, so a server of another protocol is noticed at once."""
PING_FRAME: Final = FRAME_HEAD.pack(FrameKind.PING, 0, 0)
KINDS_MAX: Final = 32
"""Later releases may add kinds below this number."""


class Pipe(Protocol):
    """The connection that a link writes to. An asyncio transport satisfies this interface."""

    def write(self, data: bytes, /) -> None: ...

    def abort(self) -> None: ...

    def is_closing(self) -> bool: ...

    def get_write_buffer_size(self) -> int: ...


class LinkConnection(asyncio.Protocol):
    """One end of a link."""

    def __init__(self, serve: Callable[[LinkConnection, LinkStream], None]) -> None:
        """Create a link.

        `serve` is called for each stream that the other side opens, once its head has arrived.
        """
        self._serve = serve
        self._loop = asyncio.get_running_loop()
        self._pipe: Pipe | None = None
        self._outgoing: list[bytes] = []
        self._incomplete: bytes = b""
        self._opened_count = 0
        self._silences = 0
        self.heard_s = inf
        """When `count_silence` has last found that something has arrived. Without it, the kernel
        reports a loss at once.
        """
        self.payload_bytes_max = PAYLOAD_BYTES_MAX
        self.asked: dict[int, LinkStream] = {}
        """The streams that this side has opened, oldest first."""
        self.served: dict[int, LinkStream] = {}
        self.is_open = True
        self.is_foreign = False
        """Whether the other side has sent something that is not the link protocol."""
        self.at_close: list[Callable[[], object]] = []

    @property
    def unsent_bytes(self) -> int:
        return 0 if self._pipe is None else self._pipe.get_write_buffer_size()

    @property
    def silences(self) -> int:
        """How often `count_silence` was called since the link last received data."""
        return self._silences

    def attach(self, pipe: Pipe) -> None:
        """Use this pipe, which calls `data_received` and `connection_lost`."""
        self._pipe = pipe

    def open(self, method: str, path: str, headers: Iterable[tuple[str, str]] = ()) -> LinkStream:
        """Begin a request. On a closed link, the stream is broken."""
        self._opened_count += 1
        stream = self._add(self._opened_count, self.asked)
        if not self.is_open:
            stream.end()
        stream.start(method, path, tuple(headers))
        return stream

    def count_silence(self) -> int:
        """Record a liveness check, and return how many checks in a row found no new data.

        Silence is counted in checks instead of time, so a caller whose own loop was blocked does
        not blame the other side.
        """
        if not self._silences:
            self.heard_s = self._loop.time()
        self._silences += 1
        return self._silences - 1

    def close(self, reason: str = "") -> None:
        """Close the link, and fail all its streams with `reason`. Idempotent.

        Queued bytes are sent only if the pipe accepts them at once.
        """
        pipe = self._pipe
        self._flush()
        self._end(reason)
        if pipe is not None:
            pipe.abort()

    def _end(self, reason: str) -> None:
        self._pipe, self.is_open = None, False
        for stream in (*self.asked.values(), *self.served.values()):
            stream.end(reason)
        while self.at_close:
            self.at_close.pop()()

    def _add(self, number: int, streams: dict[int, LinkStream]) -> LinkStream:
        forget = partial(streams.__delitem__, number)
        stream = streams[number] = LinkStream(partial(self._write, number), forget, number > 0)
        return stream

    def _write(self, number: int, kind: int, payload: bytes) -> None:
        if not self._outgoing:
            self._loop.call_soon(self._flush)
        self._outgoing += _write_head(kind, number, len(payload)), payload

    def _flush(self) -> None:
        outgoing, self._outgoing, pipe = self._outgoing, [], self._pipe
        if outgoing and pipe is not None and not pipe.is_closing():
            pipe.write(b"".join(outgoing))

    def _take_without_stream(self, kind: int, number: int, payload: bytes) -> None:
        if kind == FrameKind.HEAD and number < 0 and self.is_open:
            stream = self._add(number, self.served)
            stream.take(kind, payload)
            self._serve(self, stream)
        elif kind == FrameKind.PING and not self._outgoing:  # Any frame ends a silence.
            self._write(0, FrameKind.PONG, b"")
        elif kind >= KINDS_MAX:
            raise ValueError("the other side speaks another protocol")

    # ------------------------------------------------------------ asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.attach(cast(asyncio.Transport, transport))

    def data_received(self, data: bytes) -> None:
        data, position, self._silences = self._incomplete + data, 0, 0
        size_bytes, payload_bytes_max = len(data), self.payload_bytes_max
        try:
            while (start := position + HEAD_BYTES) <= size_bytes:
                kind, number, length = _read_head(data, position)
                if length > payload_bytes_max:
                    raise ValueError("the other side speaks another protocol")
                if (position := start + length) > size_bytes:
                    position = start - HEAD_BYTES
                    break
                if stream := (self.asked if number < 0 else self.served).get(-number):
                    stream.take(kind, data[start:position])
                else:
                    self._take_without_stream(kind, -number, data[start:position])
        except (ValueError, RecursionError):
            self.is_foreign |= self.is_open
            self.close()
        self._incomplete = data[position:] if self.is_open else b""

    def connection_lost(self, exc: Exception | None) -> None:
        self._end("")

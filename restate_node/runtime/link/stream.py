"""One request and its response on a link. Both directions work alike, and end on their own.

    HEAD ─▶ DATA… ─▶ LAST          the receiver returns CREDIT for the bytes that it has taken
    NOTE at any moment             a word about the stream, apart from its body
    RESET at any moment            the sender has forgotten the stream, and may say why

Invariant: at most `WINDOW_BYTES` of a direction are on their way or unread. So a link never has to
stop reading, and a stream without a reader holds up no other.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable
from enum import IntEnum
from itertools import starmap
from math import inf
from typing import Any, Final

from restate_node.runtime.waiters import Waiters

WINDOW_BYTES: Final = 256 * 1024
REASON_BYTES_MAX: Final = 1024
_encode_head: Final = json.JSONEncoder(ensure_ascii=False).encode
_REQUEST_HEAD: Final = str, str, list
_RESPONSE_HEAD: Final = int, list
_HALF_WINDOW_BYTES: Final = WINDOW_BYTES // 2


class FrameKind(IntEnum):
    """The types of the frames on a link.

    The numbers never change, because workers and nodes of different releases use them.
    """

    HEAD = 0
    """JSON: method, path and headers, or status and headers."""
    DATA = 1
    LAST = 2
    """The last data of its direction. A small body is this one frame."""
    CREDIT = 3
    RESET = 4
    NOTE = 5
    PING = 6
    """Belongs to no stream."""
    PONG = 7


_DATA, _LAST = _BODY_KINDS = int(FrameKind.DATA), int(FrameKind.LAST)
"""Most frames have these kinds, and members of an enum are slow."""


class StreamBroken(Exception):
    """The stream has ended early. The other side may have worked on it."""


class BodyTooLarge(Exception):
    """The other side has sent more than the reader accepts."""


class LinkStream:
    """One side of a stream. All waits are cancellation-safe."""

    is_over = False
    is_aborted = False
    """Whether this side has ended the stream early."""
    reason = ""
    """Why the stream has ended early, if that is known."""
    is_answered = False
    """Whether the other side has sent its head, or a note."""
    ends_by_itself = True
    """If False, the stream stays after the end of both bodies, until a side aborts it."""
    on_note: Callable[[str], None] | None = None
    on_end: Callable[[], None] | None = None
    unsent_bytes = 0
    is_finished = False
    _credit_bytes = WINDOW_BYTES
    _has_sent_all = False
    _room_bytes = WINDOW_BYTES
    _has_all = False

    def __init__(
        self, write: Callable[[int, bytes], None], forget: Callable[[], None], is_asked: bool
    ) -> None:
        self._write = write
        self._forget = forget
        self._head_types = _RESPONSE_HEAD if is_asked else _REQUEST_HEAD
        self._changes = Waiters()
        self.head: list[Any] = []
        """The head from the other side. Empty until it has arrived."""
        self._unread: list[bytes] = []
        self._unsent: deque[memoryview] = deque()

    # ------------------------------------------------------------ sending

    def start(self, *head: object) -> None:
        """Send the head. Invalid text aborts the stream and raises UnicodeEncodeError: if it were
        sent, the other side would close the whole link.
        """
        if not self.is_over:
            try:
                self._write(FrameKind.HEAD, _encode_head(head).encode())
            except UnicodeEncodeError:
                self.abort()
                raise

    def note(self, text: str) -> None:
        """Send an out-of-band text. It overtakes body data that waits for flow-control credit."""
        if not self.is_over:
            self._write(FrameKind.NOTE, text.encode())

    def send(self, data: bytes, *, is_last: bool = False) -> None:
        """Queue bytes of the body. They are dropped if the body or the stream has ended."""
        if self.is_finished or self.is_over:
            return
        if self._unsent or (credit_bytes := self._credit_bytes - len(data)) < 0:
            self._queue(data, is_last)
        elif is_last:
            self._put_last(data)
        elif data:
            self._credit_bytes = credit_bytes
            self._write(_DATA, data)

    def finish(self) -> None:
        """End the body. Idempotent."""
        self.send(b"", is_last=True)

    async def drained(self) -> None:
        """Wait until all queued bytes are written to the link, or the stream has ended."""
        while self._unsent:
            await self._changes.wait()

    def abort(self, reason: str = "") -> None:
        """Reset the stream: end it here, and notify the other side. Idempotent."""
        if not self.is_over:
            self._write(FrameKind.RESET, reason.encode(errors="replace")[:REASON_BYTES_MAX])
            self.is_aborted = True
            self.end(reason)

    def _queue(self, data: bytes, is_last: bool) -> None:
        self.is_finished = is_last
        if data:
            self._unsent.append(memoryview(data))
            self.unsent_bytes += len(data)
            self._send_unsent()

    def _send_unsent(self) -> None:
        while self._unsent and self._credit_bytes:
            first = self._unsent.popleft()
            piece, rest = first[: self._credit_bytes], first[self._credit_bytes :]
            if rest:
                self._unsent.appendleft(rest)
            self.unsent_bytes -= len(piece)
            self._credit_bytes -= len(piece)
            if self.is_finished and not self._unsent:
                self._put_last(bytes(piece))
            else:
                self._write(_DATA, bytes(piece))

    def _put_last(self, data: bytes) -> None:
        self._write(_LAST, data)
        self.is_finished = self._has_sent_all = True
        if self._has_all and self.ends_by_itself:
            self.end()

    # ------------------------------------------------------------ receiving

    @property
    def is_read(self) -> bool:
        """Whether `receive` has returned the whole body."""
        return self._has_all and not self._unread

    def whole_body(self) -> bytes | None:
        """The body if all of it has arrived. Call it before `receive`, which also returns it."""
        return b"".join(self._unread) if self._has_all else None

    async def started(self) -> list[Any]:
        """Wait for the head that the other side sends, and return it. Raises StreamBroken."""
        while not self.head:
            if self.is_over:
                raise StreamBroken
            await self._changes.wait()
        return self.head

    async def receive(self) -> bytes:
        """The next bytes of the body, b"" at its end. Raises StreamBroken."""
        while not self._unread:
            if self._has_all:
                return b""
            if self.is_over:
                raise StreamBroken
            await self._changes.wait()
        data, self._unread = b"".join(self._unread), []
        if self._room_bytes <= _HALF_WINDOW_BYTES and not (self._has_all or self.is_over):
            self._write(FrameKind.CREDIT, (WINDOW_BYTES - self._room_bytes).to_bytes(4))
            self._room_bytes = WINDOW_BYTES
        return data

    async def receive_all(self, bytes_max: float = inf) -> bytes:
        """The rest of the body. Raises StreamBroken, BodyTooLarge. Cancellation loses what was
        read.
        """
        pieces: list[bytes] = []
        while not self.is_read:
            pieces.append(await self.receive())
            if (bytes_max := bytes_max - len(pieces[-1])) < 0:
                raise BodyTooLarge
        return b"".join(pieces)

    async def ended(self) -> None:
        """Wait until the stream is over, in whichever way."""
        while not self.is_over:
            await self._changes.wait()

    # ------------------------------------------------------------ for the link

    def take(self, kind: int, payload: bytes) -> None:
        """Apply a frame of the other side. Raises ValueError if it is malformed."""
        if kind in _BODY_KINDS:
            self._room_bytes = room_bytes = self._room_bytes - len(payload)
            if room_bytes < 0:
                raise ValueError("the other side ignores the window")
            if payload:
                self._unread.append(payload)
            if kind == _LAST:
                self._has_all = True
                if self._has_sent_all and self.ends_by_itself:
                    self.end()
        else:
            self._take_other(kind, payload)
        self._changes.wake()

    def _take_other(self, kind: int, payload: bytes) -> None:
        match kind:
            case FrameKind.HEAD:
                self.head = _head_in(payload, self._head_types)
                self.is_answered = True
            case FrameKind.CREDIT:
                self._credit_bytes = min(self._credit_bytes + int.from_bytes(payload), WINDOW_BYTES)
                self._send_unsent()
            case FrameKind.RESET:
                self.end(payload[:REASON_BYTES_MAX].decode(errors="replace"))
            case FrameKind.NOTE:
                self.is_answered = True
                if self.on_note is not None:
                    self.on_note(payload.decode())
            case _:
                pass

    def end(self, reason: str = "") -> None:
        """End the stream in both directions. What has arrived can still be read."""
        if not self.is_over:
            self.is_over, self.reason = True, reason
            self._unsent.clear()
            self.unsent_bytes = 0
            self._forget()
            self._changes.wake()
            on_end, self.on_end, self.on_note = self.on_end, None, None
            if on_end is not None:
                on_end()


def _head_in(payload: bytes, types: tuple[type, ...]) -> list[Any]:
    """Decode a head: values of these types, the last being the headers. Raises ValueError.

    It cannot use msgspec: a worker's installation has no dependencies.
    """
    head = json.loads(payload.decode())
    try:
        if tuple(map(type, head)) == types:
            "".join(starmap(str.__add__, head[-1])).encode()  # Only pairs of valid text pass.
            return head
    except TypeError:
        pass
    raise ValueError("the head is malformed")

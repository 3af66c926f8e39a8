"""One request and its response on a link. Both directions work alike, and end on their own.

    HEAD ─▶ DATA… ─▶ LAST          the receiver returns CREDIT for the bytes that it has taken
    RESET at any moment            the sender has forgotten the stream

Invariant: at most `WINDOW_BYTES` of a direction are on their way or unread. So a link never has to
stop reading, and a stream without a reader holds up no other.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable
from enum import IntEnum
from typing import Any, Final

from restate_node.runtime.waiters import Waiters

WINDOW_BYTES: Final = 256 * 1024


class FrameKind(IntEnum):
    """The numbers never change, so that releases can tell each other that they differ."""

    HEAD = 0
    """JSON: method, path and headers, or status and headers."""
    DATA = 1
    LAST = 2
    """The last data of its direction. A small body is this one frame."""
    CREDIT = 3
    RESET = 4


class StreamBroken(Exception):
    """The stream has ended early. The other side may have worked on it."""


class LinkStream:
    """One side of a stream. All waits are cancellation-safe."""

    def __init__(self, write: Callable[[int, bytes], None], forget: Callable[[], None]) -> None:
        self._write = write
        self._forget = forget
        self._changes = Waiters()
        self.head: list[Any] = []
        """That of the other side. Empty until it has arrived."""
        self.is_over = False
        self.is_aborted = False
        """This side has ended the stream early."""
        self._unread: list[bytes] = []
        self._owed_bytes = 0
        self._has_all = False
        self._backlog = deque[memoryview]()
        self.backlog_bytes = 0
        self._credit_bytes = WINDOW_BYTES
        self.is_finished = False
        self._has_sent_all = False

    # ------------------------------------------------------------ sending

    def start(self, *head: object) -> None:
        """Send the head."""
        if not self.is_over:
            self._write(FrameKind.HEAD, json.dumps(head).encode())

    def send(self, data: bytes, *, is_last: bool = False) -> None:
        """Queue bytes of the body. After the end of this direction they vanish."""
        if self.is_finished or self.is_over or not (data or is_last):
            return
        self.is_finished = is_last
        if not self._backlog and len(data) <= self._credit_bytes:
            self._put(data, is_last)
            return
        self._backlog.append(memoryview(data))
        self.backlog_bytes += len(data)
        self._send_backlog()

    def finish(self) -> None:
        """End the body. Idempotent."""
        self.send(b"", is_last=True)

    async def drained(self) -> None:
        """Wait until all that was queued has left, or the stream is over."""
        while self._backlog:
            await self._changes.wait()

    def abort(self) -> None:
        """Forget the stream, and inform the other side. Idempotent."""
        if not self.is_over:
            self._write(FrameKind.RESET, b"")
            self.is_aborted = True
            self.end()

    def _send_backlog(self) -> None:
        while self._backlog and self._credit_bytes:
            first = self._backlog.popleft()
            piece, rest = first[: self._credit_bytes], first[self._credit_bytes :]
            if rest:
                self._backlog.appendleft(rest)
            self.backlog_bytes -= len(piece)
            self._put(bytes(piece), self.is_finished and not self._backlog)

    def _put(self, data: bytes, is_last: bool) -> None:
        self._credit_bytes -= len(data)
        self._write(FrameKind.LAST if is_last else FrameKind.DATA, data)
        self._has_sent_all = is_last
        if is_last and self._has_all:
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
        """The head of the other side. Raises StreamBroken."""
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
        self._owed_bytes += len(data)
        if self._owed_bytes >= WINDOW_BYTES // 2 and not (self._has_all or self.is_over):
            self._write(FrameKind.CREDIT, self._owed_bytes.to_bytes(4))
            self._owed_bytes = 0
        return data

    async def receive_all(self) -> bytes:
        """The rest of the body. Raises StreamBroken. Cancellation loses what was read."""
        pieces: list[bytes] = []
        while not self.is_read:
            pieces.append(await self.receive())
        return b"".join(pieces)

    async def ended(self) -> None:
        """Wait until the stream is over, in whichever way."""
        while not self.is_over:
            await self._changes.wait()

    # ------------------------------------------------------------ for the link

    def take(self, kind: int, payload: bytes) -> None:
        """Apply a frame of the other side. Raises ValueError if it is malformed."""
        match kind:
            case FrameKind.HEAD:
                self.head = json.loads(payload.decode())
            case FrameKind.DATA | FrameKind.LAST:
                if payload:
                    self._unread.append(payload)
                self._has_all = kind == FrameKind.LAST
                if self._has_all and self._has_sent_all:
                    self.end()
            case FrameKind.CREDIT:
                self._credit_bytes += int.from_bytes(payload)
                self._send_backlog()
            case _:
                self.end()
        self._changes.wake()

    def end(self) -> None:
        """End the stream in both directions. What has arrived can still be read."""
        if not self.is_over:
            self.is_over = True
            self._backlog.clear()
            self.backlog_bytes = 0
            self._forget()
            self._changes.wake()

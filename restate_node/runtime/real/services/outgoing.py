"""The bytes of a request that wait for their connection.

Small pieces are joined, so that they leave in one frame. A large piece is not copied: it is a part
of its own, which `take` cuts into frames.

    add   ab  cd  MMMMMMMM  ef         take(4)   abcd  MMMM  MMMM  ef
    parts [abcd] [MMMMMMMM] [ef]
"""

from __future__ import annotations

from collections import deque
from typing import Final

COPIED_BYTES_MAX: Final = 64 * 1024
"""A larger piece is a part of its own."""


class Outgoing:
    """The send buffer of one exchange."""

    __slots__ = ("_parts", "_size")

    def __init__(self) -> None:
        self._parts: deque[bytearray | memoryview] = deque()
        self._size = 0

    def __len__(self) -> int:
        return self._size

    def add(self, data: bytes) -> None:
        """Append data to the buffer."""
        parts = self._parts
        self._size += len(data)
        if len(data) > COPIED_BYTES_MAX:
            parts.append(memoryview(data))
        elif parts and isinstance(last := parts[-1], bytearray):
            last += data
        elif data:
            parts.append(bytearray(data))

    def take(self, bytes_max: int) -> bytes:
        """The next bytes; fewer where a part ends. Empty only if there are none."""
        if not self._parts:
            return b""
        first = self._parts[0]
        taken = bytes(memoryview(first)[:bytes_max])
        self._size -= len(taken)
        if len(taken) == len(first):
            self._parts.popleft()
        elif isinstance(first, bytearray):
            del first[:bytes_max]
        else:
            self._parts[0] = first[bytes_max:]
        return taken

    def clear(self) -> None:
        """Drop the buffered bytes."""
        self._parts.clear()
        self._size = 0

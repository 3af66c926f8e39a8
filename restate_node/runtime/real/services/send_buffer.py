"""The bytes of a request that wait for their connection.

Small pieces are joined, so that they leave in one frame. A large piece is not copied: it is a part
of its own, which `take` cuts into frames.

    add   ab  cd  MMMMMMMM  ef         take(4)   abcd  MMMM  MMMM  ef
    parts [abcd] [MMMMMMMM] [ef]
"""

from __future__ import annotations

from typing import Final, TypeAlias

Buffer: TypeAlias = bytes | bytearray | memoryview

COPIED_BYTES_MAX: Final = 64 * 1024
"""The largest piece that is copied into the buffer. A larger one is a part of its own."""


class SendBuffer:
    """The send buffer of one exchange."""

    __slots__ = ("_parts", "size_bytes")

    def __init__(self) -> None:
        self._parts: list[bytearray | memoryview] = []
        self.size_bytes = 0

    def add(self, data: bytes) -> None:
        """Append data to the buffer."""
        parts = self._parts
        self.size_bytes += len(data)
        if len(data) > COPIED_BYTES_MAX:
            parts.append(memoryview(data))
        elif parts and isinstance(last := parts[-1], bytearray):
            last += data
        elif data:
            parts.append(bytearray(data))

    def take(self, bytes_max: int) -> Buffer:
        """Remove and return up to `bytes_max` bytes, fewer at the end of a buffered chunk.

        The result is empty only if the buffer is.
        """
        if not self._parts:
            return b""
        first = self._parts[0]
        if len(first) <= bytes_max:
            self.size_bytes -= len(first)
            return self._parts.pop(0)
        view = memoryview(first)  # `add` does not extend a view, so its bytes stay as they are.
        self._parts[0] = view[bytes_max:]
        self.size_bytes -= bytes_max
        return view[:bytes_max]

    def clear(self) -> None:
        """Drop the buffered bytes."""
        self._parts.clear()
        self.size_bytes = 0

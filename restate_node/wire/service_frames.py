"""Frames of the service protocol: what goes over a connection between a server and an SDK.

    type u16 | flags u16 | length u32 | protobuf payload          all numbers big-endian

The only flag asks for an acknowledgement. The length is checked before any byte of the payload is
stored, so that a service cannot fill the memory of a node with a single wrong length.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from typing import Final

from restate_node.types.execution.attempts import MalformedMessage, MessageTooLarge, ServiceFrame

_HEADER = struct.Struct(">HHI")
HEADER_BYTES: Final = _HEADER.size
REQUESTED_ACK: Final = 0x8000
LARGE_FRAMES_MAX: Final = 8
"""The most large frames in one portion. Decoding costs much for each frame, and little for each
further byte."""


def encode_head(kind: int, payload_bytes: int, flags: int = 0) -> bytes:
    """The header in front of a payload of this length."""
    return _HEADER.pack(kind, flags, payload_bytes)


decode_head: Final[Callable[[bytes | bytearray, int], tuple[int, int, int]]] = _HEADER.unpack_from
"""Type, flags and length of the frame that begins at a position."""


def encode_frame(kind: int, payload: bytes, flags: int = 0) -> bytes:
    """Header and payload."""
    return _HEADER.pack(kind, flags, len(payload)) + payload


class FrameDecoder:
    """Receives pieces of a stream, and returns the frames that they complete."""

    def __init__(self, message_bytes_max: int) -> None:
        self._message_bytes_max = message_bytes_max
        self._pending = bytearray()
        self._needed_bytes = HEADER_BYTES
        """The size of the pending frame, or of its header while that is incomplete."""
        self._is_broken = False

    @property
    def is_between_frames(self) -> bool:
        """Whether the bytes so far end at the boundary of a frame."""
        return not (self._pending or self._is_broken)

    @property
    def missing_bytes(self) -> int:
        """The number of bytes still needed to complete the current frame, or its header."""
        return self._needed_bytes - len(self._pending)

    def portion_end(self, data: bytes, start: int, bytes_max: int) -> int:
        """The index at which to cut `data[start:]`, to bound the work of one `receive`.

        The portion has about `bytes_max` bytes of small frames, or a few large frames. No frame is
        cut. A last frame without payload, such as End, stays with the frame before it.
        """
        end, counted_max = start, bytes_max // LARGE_FRAMES_MAX
        if self._pending:
            end += self.missing_bytes
            if self._needed_bytes == HEADER_BYTES:  # Its length is not known yet.
                return end
        while end + HEADER_BYTES < len(data):
            if bytes_max <= 0:
                return end
            frame_bytes = HEADER_BYTES + decode_head(data, end)[2]
            bytes_max -= min(frame_bytes, counted_max)
            end += frame_bytes
        return len(data)

    def take_incomplete(self) -> bytes:
        """Remove and return the beginning of the frame that is arriving."""
        if not self._pending:
            return b""
        incomplete, self._pending, self._needed_bytes = self._pending, bytearray(), HEADER_BYTES
        return bytes(incomplete)

    def receive(self, data: bytes) -> Iterator[ServiceFrame]:
        """Yield the frames that `data` completes. Raises MessageTooLarge on reaching such a frame.
        A caller that has not exhausted the iterator MUST NOT call again.
        """
        if self._is_broken:
            raise MalformedMessage("an earlier frame of the stream was malformed")
        if self._pending:
            self._pending += data
            if len(self._pending) < self._needed_bytes:
                return
            pending = memoryview(self._pending)
            self._pending = bytearray()
            if self._needed_bytes > HEADER_BYTES:  # Its header has passed the check below.
                kind, flags, _ = _HEADER.unpack_from(pending)
                frame = ServiceFrame(kind, flags, bytes(pending[HEADER_BYTES : self._needed_bytes]))
                pending = bytes(pending[self._needed_bytes :])  # frees the buffer
                yield frame
            data = bytes(pending)
        start, end, self._needed_bytes = 0, len(data), HEADER_BYTES
        while (payload_start := start + HEADER_BYTES) <= end:
            kind, flags, length = decode_head(data, start)
            if length > self._message_bytes_max:
                self._is_broken = True
                raise MessageTooLarge(
                    f"a message of type {kind:#06x} and {length} bytes: "
                    f"at most {self._message_bytes_max} are taken"
                )
            if (frame_end := payload_start + length) > end:
                self._needed_bytes += length
                break
            start = frame_end
            yield ServiceFrame(kind, flags, data[payload_start:start])
        if start < end:
            self._pending += data[start:]

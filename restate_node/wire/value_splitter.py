"""Takes large values out of the frames of an SDK, and puts them back
(`types.execution.large_values`).

    header | fields | value …………… | fields      ValueSplitter ▼    ▲ frames_with_values
    header | fields | reference | fields        and the pieces

Both correct the lengths around the value, so all code between them sees valid, small messages. The
splitter passes on unchanged what it does not understand: the session accepts or rejects that.

Driven by the attempts of the invoker.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final, TypeAlias

from restate_node.types.execution.journal import Entry, MessageType, is_notification
from restate_node.types.execution.large_values import (
    INLINE_BYTES_MAX,
    MARK,
    PIECE_BYTES,
    LargeValue,
    Piece,
    Reference,
)
from restate_node.wire.pb import service_protocol_pb2 as pb
from restate_node.wire.service_frames import HEADER_BYTES, decode_head, encode_head
from restate_node.wire.service_values import sized_fields, tag_of, varint

Part: TypeAlias = bytes | LargeValue
Find: TypeAlias = Callable[[bytes], LargeValue | None]
"""Returns the value to which the bytes refer, if there is one."""

SEARCHED_BYTES: Final = 8 * 1024
"""A value is cut only if it begins this early in its message. Only names come before it."""

_CONTENT: Final = pb.Value.CONTENT_FIELD_NUMBER
_PATHS: Final[dict[int, tuple[int, ...]]] = {
    MessageType.PROPOSE_RUN_COMPLETION: (pb.ProposeRunCompletionMessage.VALUE_FIELD_NUMBER,),
    MessageType.CALL_COMMAND: (pb.CallCommandMessage.PARAMETER_FIELD_NUMBER,),
    MessageType.ONE_WAY_CALL_COMMAND: (pb.OneWayCallCommandMessage.PARAMETER_FIELD_NUMBER,),
    MessageType.OUTPUT_COMMAND: (pb.OutputCommandMessage.VALUE_FIELD_NUMBER, _CONTENT),
    MessageType.SET_STATE_COMMAND: (pb.SetStateCommandMessage.VALUE_FIELD_NUMBER, _CONTENT),
    MessageType.SEND_SIGNAL_COMMAND: (pb.SendSignalCommandMessage.VALUE_FIELD_NUMBER, _CONTENT),
    MessageType.GET_EAGER_STATE_COMMAND: (
        pb.GetEagerStateCommandMessage.VALUE_FIELD_NUMBER,
        _CONTENT,
    ),
    MessageType.COMPLETE_PROMISE_COMMAND: (
        pb.CompletePromiseCommandMessage.COMPLETION_VALUE_FIELD_NUMBER,
        _CONTENT,
    ),
    MessageType.COMPLETE_AWAKEABLE_COMMAND: (
        pb.CompleteAwakeableCommandMessage.VALUE_FIELD_NUMBER,
        _CONTENT,
    ),
}
"""The numbers of the fields that lead to the value of a message."""


# ---------------------------------------------------------------- from an SDK


@dataclass(slots=True)
class _PartialValue:
    """A value that is arriving."""

    reference: Reference
    head: bytes
    """The new frame, up to the end of the reference."""
    left_bytes: int
    pieces: int = 0


class ValueSplitter:
    """Replaces large values with references in the frames of one attempt."""

    def __init__(self, message_bytes_max: int, new_reference: Callable[[], Reference]) -> None:
        """Create a splitter. Messages above `message_bytes_max` pass through unchanged."""
        self._message_bytes_max = message_bytes_max
        self._new_reference = new_reference
        self._pending = bytearray()
        self._passing_bytes = 0
        """The number of bytes that pass unchanged before the next frame begins."""
        self._cutting: _PartialValue | None = None

    @property
    def withheld(self) -> bytes:
        """The beginning of an incomplete frame that was not passed on."""
        return bytes(self._pending) if self._cutting is None else self._cutting.head[:HEADER_BYTES]

    def is_needless_for(self, data: bytes) -> bool:
        """Whether these bytes can bypass the splitter: they begin a frame, and hold no large value.

        `receive` then needs only the incomplete frame at their end, if there is one.
        """
        is_within = self._pending or self._passing_bytes or self._cutting
        return not is_within and len(data) <= INLINE_BYTES_MAX

    def skip(self, data: bytes) -> bool:
        """Advance over the next bytes without copying them, if they need no change.

        If it returns False, the caller MUST pass the bytes to `receive`.
        """
        if self._pending or self._cutting or len(data) > PIECE_BYTES:
            return False
        position = self._passing_bytes
        while position + HEADER_BYTES <= len(data):
            _, _, length = decode_head(data, position)
            if length > INLINE_BYTES_MAX:
                return False
            position += HEADER_BYTES + length
        if position < len(data):  # They end within a header.
            return False
        self._passing_bytes = position - len(data)
        return True

    def receive(self, data: bytes) -> Iterator[bytes | Piece]:
        """Process the SDK's next bytes, and yield them with large values replaced by references.

        The pieces of a large value are yielded right before its frame.
        """
        self._pending += data
        while part := self._pass() if self._cutting is None else self._cut(self._cutting):
            yield part

    def _pass(self) -> bytes | Piece | None:
        while self._passing_bytes + HEADER_BYTES <= len(self._pending):
            kind, flags, length = decode_head(self._pending, self._passing_bytes)
            if INLINE_BYTES_MAX < length <= self._message_bytes_max and kind in _PATHS:
                searched = HEADER_BYTES + min(length, SEARCHED_BYTES)
                if self._passing_bytes or len(self._pending) < searched:
                    break
                beginning = bytes(self._pending[HEADER_BYTES:searched])
                self._cutting = self._begin(kind, flags, length, beginning)
                if self._cutting is not None:
                    return self._cut(self._cutting)
            self._passing_bytes += HEADER_BYTES + length
        passed = self._take(self._passing_bytes)
        self._passing_bytes -= len(passed)
        return passed

    def _begin(self, kind: int, flags: int, length: int, beginning: bytes) -> _PartialValue | None:
        """Start to split a large value out of this frame. None if it has no large value.

        The frame's bytes before the value are removed from the buffer.
        """
        path = _PATHS[kind]
        if (span := _span_of_value(beginning, path)) is None:
            return None
        start, content, end = span
        if end > length or end - content <= INLINE_BYTES_MAX or MARK in beginning[:start]:
            return None
        reference = self._new_reference()
        field = _field_with(reference, path)
        del self._pending[: HEADER_BYTES + content]
        self._passing_bytes = length - end
        header = encode_head(kind, start + len(field) + length - end, flags)
        return _PartialValue(reference, header + beginning[:start] + field, end - content)

    def _cut(self, value: _PartialValue) -> bytes | Piece | None:
        if not value.left_bytes:  # The frame passes with those behind it, so they share a record.
            self._cutting = None
            self._pending[:0] = value.head
            self._passing_bytes += len(value.head)
            return self._pass()
        size_bytes = min(value.left_bytes, PIECE_BYTES)
        if len(self._pending) < size_bytes:
            return None
        value.left_bytes -= size_bytes
        value.pieces += 1
        return Piece(value.reference, value.pieces - 1, self._take(size_bytes))

    def _take(self, bytes_max: int) -> bytes:
        taken = bytes(memoryview(self._pending)[:bytes_max])
        del self._pending[:bytes_max]
        return taken


def split_entry(entry: Entry, reference: Reference) -> tuple[Entry, bytes] | None:
    """A whole journal entry with the reference in place of its large value, and that value.

    None if the entry has no large value.
    """
    payload, path = entry.payload, _PATHS.get(entry.kind)
    if entry.kind == MessageType.INPUT_COMMAND:
        path = (pb.InputCommandMessage.VALUE_FIELD_NUMBER, _CONTENT)
    elif is_notification(entry.kind):
        path = (pb.NotificationTemplate.VALUE_FIELD_NUMBER, _CONTENT)
    if path is None or (span := _span_of_value(payload, path)) is None:
        return None
    start, content, end = span
    if end - content <= INLINE_BYTES_MAX or MARK in payload[:start]:
        return None
    shorter = payload[:start] + _field_with(reference, path) + payload[end:]
    return Entry(entry.kind, shorter), payload[content:end]


def _field_with(field: bytes, path: tuple[int, ...]) -> bytes:
    for number in reversed(path):
        field = tag_of(number) + varint(len(field)) + field
    return field


def _span_of_value(beginning: bytes, path: tuple[int, ...]) -> tuple[int, int, int] | None:
    """Locate the value at the field `path` in the first bytes of a protobuf message.

    Returns the start of the outer field, the start of the value, and their common end, or None.
    """
    outer = next((field for field in sized_fields(beginning) if field.number == path[0]), None)
    if outer is None:
        return None
    content = outer.content
    for number in path[1:]:
        inner = next(sized_fields(beginning, content), None)
        if inner is None or (inner.number, inner.start, inner.end) != (number, content, outer.end):
            return None
        content = inner.content
    return outer.start, content, outer.end


# ---------------------------------------------------------------- to an SDK


def frames_with_values(frames: bytes, find: Find) -> list[Part]:
    """Replace the references in these whole frames with the large values themselves."""
    parts: list[Part] = []
    position = 0
    while position < len(frames):
        kind, flags, length = decode_head(frames, position)
        position += HEADER_BYTES + length
        message = frames[position - length : position]
        # Only a Start has several values. In other messages the first mark decides.
        has_values = kind == MessageType.START or find(message) is not None
        payload = with_values(message, find) if has_values else [message]
        parts += (encode_head(kind, size_of_parts(payload), flags), *payload)
    return parts


def with_values(message: bytes, find: Find) -> list[Part]:
    """A protobuf message, with large values in place of their references."""
    parts: list[Part] = []
    copied = 0
    for field in sized_fields(message):
        content = message[field.content : field.end]
        if (value := find(content)) is None:
            continue
        inner = [value] if content == value.reference else with_values(content, find)
        head = tag_of(field.number) + varint(size_of_parts(inner))
        parts += (message[copied : field.start] + head, *inner)
        copied = field.end
    return [*parts, message[copied:]]


def size_of_parts(parts: Iterable[Part]) -> int:
    """The total size in bytes."""
    return sum(len(part) if isinstance(part, bytes) else part.size_bytes for part in parts)

"""Parts that messages of the service protocol share: parsing, outcomes, headers, large values.

Protobuf's classes copy a value twice before they write it. Values may have megabytes, so they are
appended to the rest of their message, as protobuf allows for every field.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple, TypeVar

from google.protobuf.message import DecodeError, Message

from restate_node.types.execution.attempts import MalformedMessage
from restate_node.types.execution.invocations import Failure, Header, RawInvocationId, parse_id_text
from restate_node.wire.pb import service_protocol_pb2 as pb

_M = TypeVar("_M", bound=Message)
_VARINT, _LENGTH_DELIMITED = 0, 2
VALUE = b"\n"
"""The tag of the only field of Value."""
_VARINT_BYTES_MAX = 10
_DIGITS = tuple(bytes((number,)) for number in range(256))


def parse(message: type[_M], payload: bytes) -> _M:
    """Parse the payload as a protobuf message of this type. Raises MalformedMessage."""
    try:
        return message.FromString(payload)
    except DecodeError:
        raise MalformedMessage(f"{len(payload)} bytes are no {message.DESCRIPTOR.name}") from None


def tag_of(field: int) -> bytes:
    """The tag of a field that contains bytes or a message."""
    return varint(field << 3 | _LENGTH_DELIMITED)


def with_value(message: Message, tag: bytes, content: bytes) -> bytes:
    """Serialize a protobuf message, and append a field of type Value with this content."""
    return fields_with_value(message.SerializeToString(), tag, content)


def fields_with_value(fields: bytes, tag: bytes, content: bytes) -> bytes:
    """Append a last field of type Value, with this tag and content, to encoded protobuf fields."""
    head = VALUE + varint(len(content)) if content else b""
    size = varint(len(head) + len(content))
    return b"".join((fields, tag, size, head, content))


class SizedField(NamedTuple):
    """A length-delimited protobuf field: its number, and offsets of its start, content and end."""

    number: int
    start: int
    content: int
    end: int


def sized_fields(beginning: bytes, position: int = 0) -> Iterator[SizedField]:
    """Yield the length-delimited fields in the first bytes of a protobuf message.

    It stops at the first field of a wire type that the protocol does not use. The last field may be
    incomplete.
    """
    while position < len(beginning):
        start = position
        key, position = _read_varint(beginning, position)
        size, position = _read_varint(beginning, position)
        if position > len(beginning) or key & 7 not in (_VARINT, _LENGTH_DELIMITED):
            return
        if key & 7 == _LENGTH_DELIMITED:
            yield SizedField(key >> 3, start, position, position + size)
            position += size


def whole_fields(beginning: bytes) -> bytes:
    """Cut a truncated protobuf message after its last complete field, so that it parses.

    The cut also comes before any field that is neither a varint nor length-delimited.
    """
    position = 0
    while position < len(beginning):
        key, end = _read_varint(beginning, position)
        size, end = _read_varint(beginning, end)
        if key & 7 == _LENGTH_DELIMITED:
            end += size
        if end > len(beginning) or key & 7 not in (_VARINT, _LENGTH_DELIMITED):
            break
        position = end
    return beginning[:position]


def _read_varint(payload: bytes, position: int) -> tuple[int, int]:
    """Decode the varint at `position`. Returns its value, and the position after it.

    If the varint is invalid, that position lies beyond the payload.
    """
    number = 0
    for index, digit in enumerate(payload[position : position + _VARINT_BYTES_MAX]):
        number |= (digit & 0x7F) << 7 * index
        if digit < 0x80:
            return number, position + index + 1
    return 0, len(payload) + 1


def varint(number: int) -> bytes:
    """Encode a number as a protobuf varint."""
    if number < 0x80:
        return _DIGITS[number]
    return _DIGITS[number & 0x7F | 0x80] + varint(number >> 7)


def utf8(raw: bytes, what: str) -> str:
    """Decode a text that the protocol sends as bytes. Raises MalformedMessage."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        raise MalformedMessage(f"{what} {raw[:32]!r} is not UTF-8") from None


def read_invocation(text: str) -> RawInvocationId:
    """Parse `inv_1…`. Raises MalformedMessage."""
    try:
        return parse_id_text(text)
    except ValueError as error:
        raise MalformedMessage(str(error)) from None


def read_failure(message: pb.Failure) -> Failure:
    """Convert a protobuf failure, which is a terminal error."""
    metadata = tuple((item.key, item.value) for item in message.metadata)
    return Failure(message.code, message.message, metadata)


def write_failure(failure: Failure) -> pb.Failure:
    """Convert a failure to its protobuf message."""
    message = pb.Failure(code=failure.code, message=failure.message)
    for key, value in failure.metadata:
        message.metadata.add(key=key, value=value)
    return message


def read_headers(messages: Iterable[pb.Header]) -> tuple[Header, ...]:
    """Convert protobuf headers, in order."""
    return tuple(Header(message.key, message.value) for message in messages)

"""The bytes of an ingestion stream: protobuf messages in the frames of gRPC.

    compressed u8 | length u32 | message

Used by `roles.http_ingress.ingestion`. A gRPC library would cost more for each message than all
other work on a record.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Mapping
from typing import Any, Final

from google.protobuf.message import DecodeError, Message

from restate_node.types.messages.ingestion import (
    Acknowledgement,
    Defaults,
    ErrorKind,
    LastRecord,
    Record,
    Request,
    Start,
    StreamError,
)
from restate_node.wire.pb import ingestion_pb2 as pb

PATH: Final = f"/{pb.DESCRIPTOR.package}.IngestionSvc/Ingest"
LAST_RECORDS_PATH: Final = f"/{pb.DESCRIPTOR.package}.IngestionSvc/LastRecords"
PRODUCERS_MAX: Final = 1000
"""The most producers in one request for last records."""

_HEAD: Final = struct.Struct(">?I")
HEAD_BYTES: Final = _HEAD.size


class IngestionReader:
    """Decodes requests from bytes that arrive in pieces of any size."""

    def __init__(self, message_bytes_max: int) -> None:
        self._message_bytes_max = message_bytes_max
        self._buffer = bytearray()

    @property
    def buffered_bytes(self) -> int:
        return len(self._buffer)

    def feed(self, piece: bytes) -> None:
        self._buffer += piece

    def next(self) -> Request | None:
        """The next request, if it is complete. Raises StreamError."""
        buffer = self._buffer
        if len(buffer) < HEAD_BYTES:
            return None
        is_compressed, length = _HEAD.unpack_from(buffer)
        if is_compressed:
            raise StreamError(ErrorKind.GO_AWAY, "a message is compressed: turn compression off")
        if length > self._message_bytes_max:
            text = (
                f"a message is larger than {self._message_bytes_max} bytes: "
                "send less, or raise ingress.request-size-limit"
            )
            raise StreamError(ErrorKind.GO_AWAY, text)
        end = HEAD_BYTES + length
        if len(buffer) < end:
            return None
        message = bytes(memoryview(buffer)[HEAD_BYTES:end])
        del buffer[:end]
        return _decode(message)


def exceeded_limit(error_text: str) -> int | None:
    """The node's limit in bytes, if this is the error of `IngestionReader` for a large message."""
    found = re.match(r"a message is larger than ([0-9]+) bytes", error_text)
    return None if found is None else int(found[1])


def decode_producer_ids(body: bytes) -> list[str] | None:
    """The ids in a request for last records. None if it is malformed, or has too many."""
    if body[:HEAD_BYTES] != _HEAD.pack(False, max(0, len(body) - HEAD_BYTES)):
        return None
    try:
        ids = pb.LastRecordsRequest.FromString(body[HEAD_BYTES:]).producer_ids
    except DecodeError:
        return None
    return [*ids] if len(ids) <= PRODUCERS_MAX else None


def encode_last_records(records: Mapping[str, LastRecord]) -> bytes:
    """The response with these records, by the ids of their producers."""
    response = pb.LastRecordsResponse()
    for producer_id, record in records.items():
        response.records.add(
            producer_id=producer_id, offset=record.offset, bookmark=record.bookmark
        )
    return frame(response)


def frame(message: Message) -> bytes:
    """Serialize a protobuf message, with gRPC's length prefix."""
    encoded = message.SerializeToString()
    return _HEAD.pack(False, len(encoded)) + encoded


def encode_acknowledgement(acknowledgement: Acknowledgement) -> bytes:
    """A response that lets the producer continue."""
    update = pb.WindowUpdate(increment_bytes=acknowledgement.increment_bytes)
    return frame(
        pb.IngestionResponse(last_committed=acknowledgement.committed, window_update=update)
    )


def encode_error(error: StreamError, committed: int | None) -> bytes:
    """The last response of a stream that failed."""
    kind = pb.ErrorKind.Name(error.kind)
    reason = pb.Error(invocation_offset=error.offset, kind=kind, message=str(error))
    return frame(pb.IngestionResponse(last_committed=committed, error=reason))


def _decode(message: bytes) -> Request:
    try:
        request = pb.IngestionRequest.FromString(message)
    except DecodeError:
        raise StreamError(ErrorKind.GO_AWAY, "a message is not an IngestionRequest") from None
    match request.WhichOneof("payload"):
        case "invocation":
            record = request.invocation
            return Record(record.ByteSize(), **_fields(record, ignored="delay_ms"))
        case "defaults":
            return _defaults(request.defaults)
        case "start":
            return _start(request.start)
        case _:
            text = "a message is empty: set start, defaults or invocation"
            raise StreamError(ErrorKind.GO_AWAY, text)


def _start(start: pb.IngestionStart) -> Start:
    mode = start.deduplication_mode
    if mode not in (pb.DISABLED, pb.OFFSET_BASED):
        text = f"deduplication mode {mode} is unknown: use DISABLED or OFFSET_BASED"
        raise StreamError(ErrorKind.BAD_REQUEST, text)
    defaults = _defaults(start.defaults)
    return Start(start.producer_id, mode == pb.OFFSET_BASED, defaults, start.integration)


def _defaults(defaults: pb.IngestionDefaults) -> Defaults:
    return Defaults(**_fields(defaults, ignored="idempotency_key"))


def _fields(message: Message, ignored: str) -> dict[str, Any]:
    """The fields that are set, except `ignored`, which has no effect in Restate either."""
    fields = {field.name: value for field, value in message.ListFields()}
    fields.pop(ignored, None)
    return fields

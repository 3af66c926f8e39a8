"""The messages of ingestion: between a producer and the ingress, and from there to a leader.

    producer ─ Start, Defaults, Record … ─▶ ingress ─ IngestBatch ─▶ leader of a partition
             ◀─ Acknowledgement … ─────────         ◀─ IngestReply ─

`protocol.ingestion.stream` has the rules, and `wire.ingestion` the bytes of the left half.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from typing import Final, TypeAlias

import msgspec

from restate_node.types.execution.invocations import Invocation
from restate_node.types.ids import PartitionId

FIRST_WINDOW_BYTES: Final = 32 * 1024
"""The bytes that a producer may send before the first response."""
TEXT_BYTES_MAX: Final = 128 * 1024
"""The size limit for the names, keys and headers of one call. Each header counts
`HEADER_OVERHEAD_BYTES` more."""
HEADER_OVERHEAD_BYTES: Final = 16


# ---------------------------------------------------------------- producer and ingress


class Defaults(msgspec.Struct, frozen=True):
    """Default values for the fields that the records of an ingestion stream leave out."""

    service: str | None = None
    handler: str | None = None
    key: str | None = None
    scope: str | None = None
    limit_key: str | None = None
    headers: Mapping[str, str] | None = None


class Start(msgspec.Struct, frozen=True):
    """The first message of a stream."""

    producer_id: str
    deduplicates: bool
    defaults: Defaults = Defaults()
    integration: str = ""


class Record(msgspec.Struct, frozen=True):
    """One ingested call, at its producer's offset. Field names follow `IngestionInvocation`."""

    size_bytes: int
    """The bytes that the record counts towards the window."""
    offset: int = 0
    payload: bytes = b""
    service: str | None = None
    handler: str | None = None
    key: str | None = None
    scope: str | None = None
    limit_key: str | None = None
    idempotency_key: str | None = None
    additional_headers: Mapping[str, str] | None = None
    invoke_time_ts_ms: int | None = None
    traceparent: str | None = None
    tracestate: str | None = None
    bookmark: bytes = b""


Request: TypeAlias = Start | Defaults | Record


class Acknowledgement(msgspec.Struct, frozen=True):
    """Acknowledges the records up to `committed` as durable.

    The producer's flow control window grows by `increment_bytes`.
    """

    committed: int | None
    increment_bytes: int


class ErrorKind(IntEnum):
    """Why a stream ends, with the numbers on the wire."""

    UNAVAILABLE = 0
    SHUTTING_DOWN = 1
    GO_AWAY = 2
    NOT_FOUND = 3
    BAD_REQUEST = 4

    @property
    def is_temporary(self) -> bool:
        """Whether the same records may succeed in a new stream."""
        return self in (ErrorKind.UNAVAILABLE, ErrorKind.SHUTTING_DOWN)


class StreamError(Exception):
    """Ends a stream. `offset` is set if one record is the cause."""

    def __init__(self, kind: ErrorKind, message: str, offset: int | None = None) -> None:
        super().__init__(message)
        self.kind = kind
        self.offset = offset


# ---------------------------------------------------------------- ingress and leader

OffsetCall: TypeAlias = tuple[int, Invocation]


class IngestBatch(msgspec.Struct, frozen=True, array_like=True):
    """Calls of one producer for one partition, by rising offset. Safe to repeat."""

    partition: PartitionId
    producer: bytes
    calls: tuple[OffsetCall, ...]
    is_burst: bool
    """Whether the producer sends faster than invocations can start."""
    bookmark: bytes = b""
    """The producer's bookmark for the last call."""


class IngestReply(msgspec.Struct, frozen=True, array_like=True):
    """The answer to IngestBatch: the batch is in the log, unless the backlog is full."""

    is_backlog_full: bool = False


class LastRecord(msgspec.Struct, frozen=True, array_like=True):
    """The record of a producer with the highest offset."""

    producer: bytes
    offset: int
    bookmark: bytes


class ReadLastRecords(msgspec.Struct, frozen=True, array_like=True):
    """Asks a leader for the last record of each of these producers.

    The answer includes all batches that were acknowledged before.
    """

    partition: PartitionId
    producers: tuple[bytes, ...]


class LastRecords(msgspec.Struct, frozen=True, array_like=True):
    """The answer to ReadLastRecords, for the producers that the partition knows."""

    records: tuple[LastRecord, ...]

"""The rules of one ingestion stream: the order of messages, the window, and acknowledgements.

    receive ─▶ waiting rounds ─▶ begin_round ─▶ one batch for each partition ─▶ end_round
       ▲                                                                            │
       └───────────────── the producer may send these bytes again ◀─────────────────┘

A *round* is the records that have arrived while the round before it was written. Only one round is
written at a time. So a partition gets a record only when its log has all earlier records of the
stream, and the highest offset of a producer is enough to detect duplicates
(`protocol.partition.commands.ingest`). This also holds for repeated batches, for new leaders, and
for several streams that send the same records.

A stream without deduplication is a producer with a random id: the ingress repeats batches, too.

Driven by `roles.http_ingress.ingestion`.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from itertools import groupby
from typing import Final, assert_never

from restate_node.protocol.ingestion.calls import CallFactory
from restate_node.types.execution.invocations import Invocation, partition_key_of_id
from restate_node.types.execution.scopes import BadScope
from restate_node.types.ids import PartitionId
from restate_node.types.messages.ingestion import (
    FIRST_WINDOW_BYTES,
    HEADER_OVERHEAD_BYTES,
    TEXT_BYTES_MAX,
    Acknowledgement,
    Defaults,
    ErrorKind,
    IngestBatch,
    OffsetCall,
    Record,
    Request,
    Start,
    StreamError,
)
from restate_node.types.partitions import PartitionTable
from restate_node.types.producers import PRODUCER_ID_BYTES
from restate_node.types.texts.textual_ids import digest_of

BURST_RECORDS: Final = 200
"""A round with more records is a burst. Starting them all at once would hold the event loop."""
ROUND_BYTES_MAX: Final = 1024 * 1024
"""The size limit of a round. A larger call has a round of its own."""
WINDOW_BYTES_MAX: Final = 1024 * 1024 * 1024
"""The largest window. Clients count it in 32 bits."""
BOOKMARK_BYTES_MAX: Final = 256
CALL_OVERHEAD_BYTES: Final = 256


@dataclass(slots=True)
class _WriteBatch:
    calls: list[OffsetCall] = field(default_factory=list[OffsetCall])
    bookmarks: dict[int, bytes] = field(default_factory=dict[int, bytes])
    """The producer's bookmarks, by offset."""
    window_bytes: int = 0
    """The size of the records as the producer sent them."""
    log_bytes: int = 0
    """An upper bound of the records' size in the log, where each call repeats the defaults."""


class IngestionStream:
    """One stream, at the ingress."""

    def __init__(
        self, factory: CallFactory, random_id: bytes, window_bytes: int, batch_bytes_max: int
    ) -> None:
        self._factory = factory
        self._random_id = random_id
        self._round_bytes_max = min(batch_bytes_max, ROUND_BYTES_MAX)
        self._window_bytes = min(window_bytes, WINDOW_BYTES_MAX)
        self._unannounced_bytes = self._window_bytes - FIRST_WINDOW_BYTES
        self._producer: bytes | None = None
        self._last_offset = -1
        self._waiting: deque[_WriteBatch] = deque()
        self._writing: _WriteBatch | None = None
        self.committed: int | None = None
        self.held_bytes = 0
        """The size of the calls that are not committed yet."""

    @property
    def has_round(self) -> bool:
        return bool(self._waiting)

    @property
    def is_full(self) -> bool:
        """True when the driver must stop reading. The window alone does not bound the memory,
        because a record of three bytes can stand for a call with large defaults.
        """
        return len(self._waiting) > 1

    def receive(self, request: Request, now_ms: int) -> None:
        """Take a producer's message.

        Raises StreamError. The records before the error can still be committed.
        """
        try:
            match request:
                case Start():
                    self._start(request)
                case _ if self._producer is None:
                    raise StreamError(ErrorKind.GO_AWAY, "the first message must be start")
                case Record():
                    self._add(request, now_ms)
                case Defaults():
                    self._factory.set_defaults(request)
                case _:
                    assert_never(request)
        except BadScope as error:
            offset = request.offset if isinstance(request, Record) else None
            raise StreamError(ErrorKind.BAD_REQUEST, str(error), offset) from None

    def begin_round(self, table: PartitionTable) -> list[IngestBatch]:
        """The batches to write next, in any order."""
        assert self._writing is None, "one round at a time"
        assert self._producer is not None, "records come after the start"
        self._writing = self._waiting.popleft()
        by_partition: dict[PartitionId, list[OffsetCall]] = {}
        for key, calls in groupby(self._writing.calls, lambda one: partition_key_of_id(one[1].id)):
            partition = table.partition_of(key)
            assert partition is not None, "the table covers all keys"
            by_partition.setdefault(partition.id, []).extend(calls)
        is_burst, bookmarks = len(self._writing.calls) > BURST_RECORDS, self._writing.bookmarks
        return [
            IngestBatch(partition, self._producer, tuple(calls), is_burst, bookmarks[calls[-1][0]])
            for partition, calls in by_partition.items()
        ]

    def end_round(self) -> Acknowledgement:
        """End the round, once all its batches are in their logs."""
        written, self._writing = self._writing, None
        assert written is not None, "a round has begun"
        self.committed, _ = written.calls[-1]
        self.held_bytes -= written.log_bytes
        self._window_bytes += written.window_bytes
        extra_bytes, self._unannounced_bytes = self._unannounced_bytes, 0
        return Acknowledgement(self.committed, written.window_bytes + extra_bytes)

    def _start(self, start: Start) -> None:
        if self._producer is not None:
            raise StreamError(ErrorKind.GO_AWAY, "the stream has started: send start only once")
        if start.deduplicates and not start.producer_id:
            raise StreamError(ErrorKind.GO_AWAY, "deduplication by offset needs a producer_id")
        self._factory.set_defaults(start.defaults)
        self._producer = (
            producer_named(start.producer_id) if start.deduplicates else self._random_id
        )

    def _add(self, record: Record, now_ms: int) -> None:
        assert self._producer is not None, "records come after the start"
        if record.offset <= self._last_offset:
            text = f"offset {record.offset} follows offset {self._last_offset}: offsets must rise"
            raise StreamError(ErrorKind.GO_AWAY, text)
        if self._window_bytes <= 0:
            raise StreamError(ErrorKind.GO_AWAY, "the window is used up: wait for a window_update")
        try:
            call = self._factory.call(self._producer, record, now_ms)
            log_bytes = _log_bytes(call, record.bookmark)
        except StreamError as error:
            error.offset = record.offset
            raise
        if not self._waiting or self._waiting[-1].log_bytes + log_bytes > self._round_bytes_max:
            self._waiting.append(_WriteBatch())
        last = self._waiting[-1]
        last.calls.append((record.offset, call))
        last.bookmarks[record.offset] = record.bookmark
        last.window_bytes += record.size_bytes
        last.log_bytes += log_bytes
        self._last_offset = record.offset
        self._window_bytes -= record.size_bytes
        self.held_bytes += log_bytes


def producer_named(producer_id: str) -> bytes:
    """Derive the id under which partitions know a producer from the producer's name."""
    return digest_of(b"producer", producer_id.encode()).to_bytes(PRODUCER_ID_BYTES)


def _log_bytes(call: Invocation, bookmark: bytes) -> int:
    """An upper bound for the encoded call. Raises StreamError if its texts are too long."""
    if len(bookmark) > BOOKMARK_BYTES_MAX:
        text = f"the bookmark is larger than {BOOKMARK_BYTES_MAX} bytes: use a checksum"
        raise StreamError(ErrorKind.BAD_REQUEST, text)
    target = call.target
    text_bytes = len(f"{target.service}{target.handler}{target.key}{call.idempotency_key}".encode())
    for header in call.headers:
        text_bytes += len((header.name + header.value).encode()) + HEADER_OVERHEAD_BYTES
    if text_bytes > TEXT_BYTES_MAX:
        text = f"keys and headers are larger than {TEXT_BYTES_MAX} bytes: move data to the payload"
        raise StreamError(ErrorKind.BAD_REQUEST, text)
    return CALL_OVERHEAD_BYTES + text_bytes + len(call.argument) + len(bookmark)

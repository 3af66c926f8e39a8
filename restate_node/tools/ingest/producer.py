"""A client of the ingestion stream that delivers each record exactly once.

    send ─▶ unsent ─▶ within the window ─▶ unacknowledged ─▶ on_progress
               ▲                                 │
               └──── the stream broke: open one at the next node

The cluster drops the records that it gets twice. `protocol.ingestion.stream` is the other side.

There may be more producers than streams. They then take turns: a producer closes its stream when it
is idle or has had its time, and asks for another one when it has records.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple, TypeAlias

import grpc
import structlog

from restate_node.runtime.task_center import task_group
from restate_node.tools.ingest.cluster import (
    RETRIES,
    FatalIngestError,
    IngressConnections,
    reason_of,
)
from restate_node.types.messages.ingestion import FIRST_WINDOW_BYTES
from restate_node.wire.ingestion import PATH, exceeded_limit
from restate_node.wire.pb import ingestion_pb2 as pb
from restate_node.wire.service_values import varint

logger = structlog.get_logger(__name__)

Call: TypeAlias = "grpc.aio.StreamStreamCall[bytes, pb.IngestionResponse]"

TURN_S: Final = 1.0
_REJECTIONS: Final = (pb.ERROR_KIND_NOT_FOUND, pb.ERROR_KIND_BAD_REQUEST)
RECORD_OVERHEAD_BYTES: Final = 200
"""The memory of a queued record beside its bytes."""


class _Record(NamedTuple):
    """A queued record. It is kept encoded, because a protobuf object takes about 2 kB more."""

    offset: int
    window_bytes: int
    request: bytes

    @property
    def memory_bytes(self) -> int:
        return len(self.request) + RECORD_OVERHEAD_BYTES


class Producer:
    """Delivers one sequence of records to the cluster.

    Its owner runs `run` as a task, and bounds `pending_bytes`.
    """

    def __init__(
        self,
        cluster: IngressConnections,
        start: pb.IngestionStart,
        on_progress: Callable[[int], None],
        on_too_large: Callable[[int, str], None] | None = None,
    ) -> None:
        """Create a producer that reports through two callbacks.

        `on_progress` gets the offset below which all records are durable. `on_too_large` gets the
        offset of an oversized record and a reason; unless it raises, the producer skips that
        record.
        """
        self._cluster = cluster
        self._start = start
        self._on_progress = on_progress
        self._on_too_large = on_too_large
        self._unsent: deque[_Record] = deque()
        self._unacknowledged: deque[_Record] = deque()
        self._window_bytes = FIRST_WINDOW_BYTES
        self._may_write = asyncio.Event()
        self._is_yielding = False
        self._failures = 0
        self._end = 0
        self.pending_bytes = 0
        """The memory of the records that are not acknowledged."""
        self.delivered: int | None = None
        """The highest offset that the cluster is known to have."""

    @property
    def first_pending(self) -> int | None:
        """The lowest offset that is not acknowledged."""
        pending = self._unacknowledged or self._unsent
        return pending[0].offset if pending else None

    def send(self, record: pb.IngestionInvocation, payload: bytes = b"") -> None:
        """Queue a record. Offsets MUST rise. A `payload` beside the record is copied only once."""
        queued = _Record(record.offset, *_encoded(record, payload))
        self._unsent.append(queued)
        self._end = record.offset + 1
        self.pending_bytes += queued.memory_bytes
        self._may_write.set()

    def pass_over(self, end: int) -> None:
        """Note that no more records come below this offset."""
        self._end = end
        self._report()

    async def run(self, first_node: int = 0) -> None:
        """Deliver records until cancelled. The first stream opens even without records, so the
        node reports a wrong handler at once. Raises FatalIngestError.
        """
        channels = self._cluster.channels(first_node)
        channel = await self._cluster.next_channel(channels)
        while True:
            async with self._cluster.streams:
                failure = await self._stream(channel)
            self._unsent.extendleft(reversed(self._unacknowledged))
            self._unacknowledged.clear()
            if failure is None:
                await self._until_unsent()
                continue
            name = self._start.producer_id
            logger.warning("stream ended, retrying", producer=name, reason=failure)
            await asyncio.sleep(RETRIES.exact_pause_s(self._failures))
            self._failures += 1
            channel = await self._cluster.next_channel(channels)

    async def _until_unsent(self) -> None:
        while not self._unsent:
            self._may_write.clear()
            await self._may_write.wait()

    async def _stream(self, channel: grpc.aio.Channel) -> str | None:
        """Run one stream, and return why it has failed, or None.

        Raises FatalIngestError, in a group.
        """
        decode = pb.IngestionResponse.FromString
        headers = self._cluster.headers()
        call: Call = channel.stream_stream(PATH, _unchanged, decode)(metadata=headers)
        self._window_bytes, self._is_yielding = FIRST_WINDOW_BYTES, False
        async with task_group() as group:
            writing = group.create_task(self._write(call))
            try:
                return await self._read(call)
            except grpc.aio.AioRpcError as error:
                if self._cluster.is_permanent(error, headers):
                    raise FatalIngestError(
                        f"{self._start.producer_id}: {reason_of(error)}"
                    ) from None
                return reason_of(error)
            finally:
                writing.cancel()
                call.cancel()

    async def _write(self, call: Call) -> None:
        """Write records to the call. The reader, not this task, reports the end of the call."""
        now_s = asyncio.get_running_loop().time
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
            await call.write(pb.IngestionRequest(start=self._start).SerializeToString())
            turn_ends_s = now_s() + TURN_S
            while True:
                await self._write_window(call)
                if self._cluster.streams.locked() and (not self._unsent or now_s() > turn_ends_s):
                    break
                with suppress(TimeoutError):
                    async with asyncio.timeout(TURN_S):
                        await self._may_write.wait()
            self._is_yielding = True
            await call.done_writing()

    async def _write_window(self, call: Call) -> None:
        """Write what is queued now, as far as the window allows."""
        self._may_write.clear()
        for _ in range(len(self._unsent)):
            if self._window_bytes <= 0:
                return
            record = self._unsent.popleft()
            self._unacknowledged.append(record)
            self._window_bytes -= record.window_bytes
            await call.write(record.request)

    async def _read(self, call: Call) -> str | None:
        async for response in call:
            if response.HasField("last_committed"):
                self.delivered = max(response.last_committed, self.delivered or 0)
                self._acknowledge(response.last_committed)
            if response.HasField("error"):
                return self._failure(response.error)
            self._window_bytes += response.window_update.increment_bytes
            self._may_write.set()
        return None if self._is_yielding and not self._unacknowledged else "the node closed it"

    def _failure(self, error: pb.Error) -> str | None:
        """Handle an error that the node has sent, and return why the stream has failed.

        Returns None if an oversized record was skipped. Raises FatalIngestError.
        """
        text = error.message
        if error.HasField("invocation_offset"):
            text = f"offset {error.invocation_offset}: {text}"
        if error.kind in _REJECTIONS:
            raise FatalIngestError(f"{self._start.producer_id}: {text}")
        if (bytes_max := exceeded_limit(error.message)) is None:
            return text
        # The node has not decoded the record, but it has acknowledged all records before it.
        if self._unacknowledged and self._on_too_large is not None:
            record = self._unacknowledged[0]
            if len(record.request) > bytes_max:
                self._on_too_large(record.offset, text)
                self._acknowledge(record.offset)
                return None
        raise FatalIngestError(f"{self._start.producer_id}: {text}")

    def _acknowledge(self, offset: int) -> None:
        while self._unacknowledged and self._unacknowledged[0].offset <= offset:
            self.pending_bytes -= self._unacknowledged.popleft().memory_bytes
        self._failures = 0
        self._report()

    def _report(self) -> None:
        pending = self.first_pending
        self._on_progress(self._end if pending is None else pending)


def _unchanged(request: bytes) -> bytes:
    return request


def _encoded(record: pb.IngestionInvocation, payload: bytes) -> tuple[int, bytes]:
    """Encode a record as a request, and return the record's size with the request.

    The payload is appended by hand, because protobuf would hold four copies of it.
    """
    fields = record.SerializeToString()
    if payload:
        fields += _field_head(pb.IngestionInvocation.PAYLOAD_FIELD_NUMBER, len(payload))
    size = len(fields) + len(payload)
    head = _field_head(pb.IngestionRequest.INVOCATION_FIELD_NUMBER, size)
    return size, b"".join((head, fields, payload))


def _field_head(number: int, length: int) -> bytes:
    return varint(number << 3 | 2) + varint(length)

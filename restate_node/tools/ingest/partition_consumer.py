"""Passes the records of one assigned Kafka partition to its producer.

    inbox ─▶ route ─▶ Producer ─▶ acknowledged, skipped, or no record ─▶ offset of the group

The group's offset never passes a record that the cluster has not acknowledged. So after a crash or
a rebalance the next owner repeats some records and skips none, and the cluster drops the
duplicates. This holds even while a former owner is still sending.

Used by `tools.ingest.kafka`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import msgspec
import structlog
from confluent_kafka import OFFSET_INVALID, Consumer, KafkaException, TopicPartition

from restate_node.tools.ingest.brokers import Partition, is_end
from restate_node.tools.ingest.cluster import FatalIngestError, IngressConnections
from restate_node.tools.ingest.producer import Producer
from restate_node.tools.ingest.producer_epochs import Bookmark, ProducerEpoch, checksum_of
from restate_node.tools.ingest.resume_points import ResumePoint, ResumePointResolver
from restate_node.tools.ingest.routes import BadRecord, Route
from restate_node.version import __version__
from restate_node.wire.pb import ingestion_pb2 as pb

logger = structlog.get_logger(__name__)

PENDING_BYTES_MAX: Final = 8 * 1024 * 1024
"""The pending bytes above which the consumer pauses the partition, until a quarter is left. A pause
discards what librdkafka has fetched ahead, so this limit is far above that amount."""
DRAIN_PAUSE_S: Final = 0.02


class OffsetsChanged(Exception):
    """The offsets of a partition may mean other records now. The consumer must join again."""


@dataclass(frozen=True, slots=True)
class ConsumerContext:
    """The dependencies that all partitions of a consumer share."""

    consumer: Consumer
    cluster: IngressConnections
    resolver: ResumePointResolver
    spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]
    skips_bad_records: bool


class PartitionConsumer:
    """Passes the records of one Kafka partition to its producer, from its opening until `close`."""

    def __init__(
        self,
        context: ConsumerContext,
        partition: Partition,
        route: Route,
        topic_id: int,
        resume_point: ResumePoint,
    ) -> None:
        self._context = context
        self._partition = partition
        self._route = route
        self._topic_id = topic_id
        self._next_offset = 0
        self._is_paused = False
        self._wanted = resume_point.series
        self._is_new = resume_point.is_new
        self._passed_below = resume_point.passed_below
        former = ProducerEpoch(resume_point.series.number - 1, resume_point.former_first_offset)
        self._begin(former if resume_point.is_former_unfinished else resume_point.series)
        self._producer.delivered = resume_point.delivered

    @property
    def pending_bytes(self) -> int:
        return self._producer.pending_bytes

    def close(self) -> None:
        """Stop the producer. The partition's next owner repeats the pending records."""
        self._task.cancel()
        if self._is_paused:  # a pause would outlast the assignment
            self._context.consumer.resume([TopicPartition(*self._partition)])

    def forget_offset(self) -> None:
        """Discard the offset to commit, because the broker would apply it to a recreated topic."""
        self._store_offset(OFFSET_INVALID)

    async def drained(self) -> None:
        """Wait until the cluster has acknowledged all records that this consumer has taken."""
        while self.pending_bytes:  # noqa: ASYNC110, only before a change or the end
            await asyncio.sleep(DRAIN_PAUSE_S)

    async def take(self, message: Any) -> None:
        """Take a record, or the end of the partition. Raises OffsetsChanged and
        FatalIngestError.
        """
        offset = message.offset()
        if offset < self._next_offset:
            raise OffsetsChanged(f"{self._partition} went back to offset {offset}")
        if self._is_overtaken(offset):
            raise OffsetsChanged(f"Kafka has deleted records of {self._partition} before {offset}")
        if self._series != self._wanted and offset >= self._wanted.first_offset:
            await self.drained()
            self._task.cancel()
            self._begin(self._wanted)
        self._next_offset = offset if is_end(message) else offset + 1
        if is_end(message) or offset < self._series.first_offset:
            self._producer.pass_over(self._next_offset)
            return
        if self._is_new:
            self._is_new = False
            self._series = self._wanted = ProducerEpoch(0, offset)
        try:
            self._producer.send(self._call(message), message.value() or b"")
        except BadRecord as error:
            if not self._skips(offset):
                await self.drained()
            self._reject(offset, str(error))
            self._producer.pass_over(self._next_offset)
        if self.pending_bytes > PENDING_BYTES_MAX and not self._is_paused:
            self._is_paused = True
            self._context.consumer.pause([TopicPartition(*self._partition)])

    def _is_overtaken(self, offset: int) -> bool:
        """Whether retention has caused the gap before `offset`. librdkafka skips such records."""
        if not 0 < self._next_offset < offset:
            return False
        asked = TopicPartition(*self._partition)
        oldest, _ = self._context.consumer.get_watermark_offsets(asked, cached=True)
        return self._next_offset < oldest

    def _begin(self, series: ProducerEpoch) -> None:
        context, partition = self._context, self._partition
        start = pb.IngestionStart(
            producer_id=context.resolver.producer_id(partition, series),
            integration=f"restate-ingest/{__version__}",
            deduplication_mode=pb.OFFSET_BASED,
            defaults=self._route.defaults(partition.number),
        )
        self._series = series
        self._producer = Producer(context.cluster, start, self._store_offset, self._reject)
        self._task = context.spawn(self._producer.run(first_node=partition.number))

    def _call(self, message: Any) -> pb.IngestionInvocation:
        """Build the call for a Kafka message, without the message's payload."""
        key, value, (_, timestamp_ms) = message.key(), message.value(), message.timestamp()
        call = self._route.call(message.offset(), timestamp_ms, key, None, _headers(message))
        if self._context.cluster.keeps_bookmarks:
            first, checksum = self._series.first_offset, checksum_of(key, value)
            pending = self._producer.first_pending
            acknowledged_below = call.offset if pending is None else pending
            bookmark = Bookmark(self._topic_id, first, timestamp_ms, checksum, acknowledged_below)
            call.bookmark = msgspec.msgpack.encode(bookmark)
        return call

    def _skips(self, offset: int) -> bool:
        return self._context.skips_bad_records or offset < self._passed_below

    def _reject(self, offset: int, reason: str) -> None:
        topic, number = self._partition
        text = f"{topic}, partition {number}, offset {offset}: {reason}"
        if not self._skips(offset):
            raise FatalIngestError(f"{text}; --skip-bad-records continues without such records")
        logger.warning("record skipped", reason=text)

    def _store_offset(self, offset: int) -> None:
        consumer = self._context.consumer
        with suppress(KafkaException):  # the partition is lost: its next owner repeats the records
            consumer.store_offsets(
                offsets=[self._partition.to_commit(offset, self._producer.delivered)]
            )
        if self._is_paused and self.pending_bytes <= PENDING_BYTES_MAX // 4:
            self._is_paused = False
            consumer.resume([TopicPartition(*self._partition)])


def _headers(message: Any) -> list[tuple[str, bytes | None]]:
    try:
        return message.headers() or []
    except (UnicodeDecodeError, SystemError):
        raise BadRecord("the name of a header is not UTF-8") from None

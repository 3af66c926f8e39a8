"""Consumes Kafka topics as a member of a group, and pushes their records to a cluster.

    Kafka partition ─▶ Producer ─▶ ingress ─▶ acknowledged ─▶ offset of the group

Each Kafka partition is one producer, whose id is the same in every member of the group, and Kafka's
offsets are its offsets. The group's offset never passes an acknowledgement. So after a crash or a
rebalance the next owner repeats some records and skips none, and the cluster drops the duplicates.
This holds even while a former owner is still sending.

librdkafka does its input and output in threads of its own. It calls back only within `poll` and
`close`, so all code here runs on the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, cast

import grpc
import structlog
from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

from restate_node import __version__
from restate_node.ingest.producer import CannotIngest, Producer
from restate_node.ingest.routes import BadRecord, Route
from restate_node.runtime.tasks import task_group
from restate_node.wire.pb import ingestion_pb2 as pb

logger = structlog.get_logger(__name__)

PENDING_BYTES_MAX: Final = 1024 * 1024
"""The limit for one partition. Above it, the consumer stops fetching that partition."""
RECORDS_PER_TURN_MAX: Final = 500
IDLE_PAUSE_S: Final = 0.02
METADATA_TIMEOUT_S: Final = 15.0
DEFAULT_PROPERTIES: Final = {"auto.offset.reset": "earliest", "client.id": "restate-ingest"}
FIXED_PROPERTIES: Final = {"enable.auto.offset.store": "false", "enable.auto.commit": "true"}
"""librdkafka commits in the background, but only the offsets that `_committed` stores."""


@dataclass(frozen=True, slots=True)
class Subscription:
    """What to consume."""

    properties: Mapping[str, str]
    """The configuration properties of librdkafka."""
    routes: Mapping[str, Route]
    """By topic."""
    scope: str | None
    skips_bad_records: bool


@dataclass(slots=True)
class _Assigned:
    producer: Producer
    task: asyncio.Task[None]
    is_paused: bool = False


async def consume(subscription: Subscription, channels: Sequence[grpc.aio.Channel]) -> None:
    """Consume until cancelled. Raises CannotIngest, in an exception group."""
    async with task_group() as group:
        try:
            await _Member(subscription, channels, group.create_task).run()
        except KafkaException as error:
            raise CannotIngest(f"Kafka: {error.args[0].str()}") from None


class _Member:
    """One member of the consumer group."""

    def __init__(
        self,
        subscription: Subscription,
        channels: Sequence[grpc.aio.Channel],
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
    ) -> None:
        if fixed := sorted(FIXED_PROPERTIES.keys() & subscription.properties.keys()):
            raise CannotIngest(f"restate-ingest sets {fixed[0]} itself: remove this property")
        self._subscription = subscription
        self._channels = channels
        self._spawn = spawn
        self._assigned: dict[tuple[str, int], _Assigned] = {}
        self._cluster_id = ""
        self._is_closing = False
        self._consumer = Consumer(
            {**DEFAULT_PROPERTIES, **subscription.properties, **FIXED_PROPERTIES}
        )

    async def run(self) -> None:
        """Consume until cancelled, then commit the offsets and leave the group."""
        try:
            self._find_topics()
            topics = list(self._subscription.routes)
            self._consumer.subscribe(topics, on_assign=self._assign, on_revoke=self._revoke)
            while True:
                has_more = await self._poll()
                await asyncio.sleep(0 if has_more else IDLE_PAUSE_S)
        finally:
            self._is_closing = True
            self._consumer.close()
            self._assigned.clear()

    def _find_topics(self) -> None:
        metadata = cast(Any, self._consumer).list_topics(timeout=METADATA_TIMEOUT_S)
        self._cluster_id = metadata.cluster_id or ""
        for topic in self._subscription.routes:
            if topic not in metadata.topics:
                raise CannotIngest(f"Kafka has no topic {topic!r} for this client: create it first")

    # ------------------------------------------------------------ rebalances

    def _assign(self, _: Consumer, partitions: list[TopicPartition]) -> None:
        for each in () if self._is_closing else partitions:
            producer = self._producer(each.topic, each.partition)
            task = self._spawn(producer.run())
            self._assigned[each.topic, each.partition] = _Assigned(producer, task)
            logger.info("partition assigned", topic=each.topic, partition=each.partition)

    def _revoke(self, _: Consumer, partitions: list[TopicPartition]) -> None:
        for each in partitions:
            if (assigned := self._assigned.pop((each.topic, each.partition), None)) is not None:
                assigned.task.cancel()
                logger.info("partition revoked", topic=each.topic, partition=each.partition)
                if assigned.is_paused:  # a pause would outlast the assignment
                    self._consumer.resume([each])

    def _producer(self, topic: str, partition: int) -> Producer:
        subscription = self._subscription
        group = subscription.properties["group.id"]
        start = pb.IngestionStart(
            producer_id=f"kafka/{self._cluster_id}/{group}/{topic}/{partition}",
            integration=f"restate-ingest/{__version__}",
            deduplication_mode=pb.OFFSET_BASED,
            defaults=subscription.routes[topic].defaults(partition),
        )
        if subscription.scope is not None:
            start.defaults.scope = subscription.scope
        first = partition % len(self._channels)
        channels = [*self._channels[first:], *self._channels[:first]]
        return Producer(channels, start, lambda offset: self._committed(topic, partition, offset))

    # ------------------------------------------------------------ records

    async def _poll(self) -> bool:
        """Take the records that have arrived. True if there may be more."""
        for _ in range(RECORDS_PER_TURN_MAX):
            message = self._consumer.poll(0)
            if message is None:
                return False
            if (error := message.error()) is None:
                await self._take(message)
            else:
                _report(error)
        return True

    async def _take(self, message: Any) -> None:
        topic, partition, offset = message.topic(), message.partition(), message.offset()
        assigned, route = self._assigned[topic, partition], self._subscription.routes[topic]
        _, timestamp_ms = message.timestamp()
        try:
            assigned.producer.send(
                route.call(offset, timestamp_ms, message.key(), message.value(), _headers(message))
            )
        except BadRecord as error:
            await self._reject(f"{topic}, partition {partition}, offset {offset}: {error}")
        if assigned.producer.pending_bytes > PENDING_BYTES_MAX and not assigned.is_paused:
            assigned.is_paused = True
            self._consumer.pause([TopicPartition(topic, partition)])

    async def _reject(self, reason: str) -> None:
        """Skip a bad record, or fail once the records before it are delivered."""
        if self._subscription.skips_bad_records:
            logger.warning("record skipped", reason=reason)
            return
        producers = [assigned.producer for assigned in self._assigned.values()]
        while any(producer.pending_bytes for producer in producers):  # noqa: ASYNC110, only once
            await asyncio.sleep(IDLE_PAUSE_S)
        raise CannotIngest(f"{reason}; --skip-bad-records continues without such records")

    def _committed(self, topic: str, partition: int, offset: int) -> None:
        if (assigned := self._assigned.get((topic, partition))) is None:
            return
        with suppress(KafkaException):  # the partition is lost: its next owner repeats the records
            self._consumer.store_offsets(offsets=[TopicPartition(topic, partition, offset + 1)])
        if assigned.is_paused and assigned.producer.pending_bytes <= PENDING_BYTES_MAX // 2:
            assigned.is_paused = False
            self._consumer.resume([TopicPartition(topic, partition)])


def _headers(message: Any) -> list[tuple[str, bytes | None]]:
    try:
        return message.headers() or []
    except (UnicodeDecodeError, SystemError):
        raise BadRecord("the name of a header is not UTF-8") from None


def _report(error: KafkaError) -> None:
    """librdkafka recovers by itself from errors that are not fatal."""
    if error.fatal():
        raise KafkaException(error)
    logger.warning("Kafka reports an error", reason=error.str())

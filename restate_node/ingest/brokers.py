"""Questions to Kafka beside the consumer group: topics, offsets, and single records.

librdkafka answers in threads of its own, so no question blocks the event loop. All methods raise
KafkaException.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import closing
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, cast

from confluent_kafka import (
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, OffsetSpec  # pyright: ignore[reportPrivateImportUsage]

from restate_node.ingest.producer_epochs import FetchedRecord, checksum_of

TIMEOUT_S: Final = 15.0
READ_PAUSE_S: Final = 0.005
_QUIET: Final = {"log_level": "0"}
"""The consumer of the group logs the same troubles."""
_READER: Final = {
    "auto.offset.reset": "error",
    "enable.auto.commit": "false",
    "enable.partition.eof": "true",
    "fetch.wait.max.ms": "10",
    "isolation.level": "read_uncommitted",
    "queued.min.messages": "1",
}
_Spec: Any = OffsetSpec


class Partition(NamedTuple):
    """A partition of a Kafka topic."""

    topic: str
    number: int

    def __str__(self) -> str:
        return f"{self.topic}/{self.number}"

    def at(self, offset: int) -> TopicPartition:
        return TopicPartition(self.topic, self.number, offset)


@dataclass(frozen=True, slots=True)
class Topic:
    """What the brokers report about a topic."""

    id: int
    online: frozenset[int]
    """The partitions that have a leader."""


class BrokerClient:
    """One Kafka cluster, as one group sees it."""

    def __init__(self, properties: Mapping[str, str]) -> None:
        self._properties = {**properties, **_QUIET}
        self._admin: Any = AdminClient({**self._properties})

    async def cluster_id(self) -> str:
        cluster = await asyncio.wrap_future(self._admin.describe_cluster(request_timeout=TIMEOUT_S))
        return cluster.cluster_id or ""

    async def topics(self, names: Collection[str]) -> dict[str, Topic]:
        """Those of the topics that exist."""
        asked = self._admin.describe_topics(TopicCollection([*names]), request_timeout=TIMEOUT_S)
        topics: dict[str, Topic] = {}
        for name, answer in (await _answers(asked, KafkaError.UNKNOWN_TOPIC_OR_PART)).items():
            high, low = (
                answer.topic_id.get_most_significant_bits(),
                answer.topic_id.get_least_significant_bits(),
            )
            online = frozenset(each.id for each in answer.partitions if each.leader is not None)
            topics[name] = Topic(high ^ low, online)
        return topics

    async def group_offsets(self, partitions: Collection[Partition]) -> dict[Partition, int]:
        """The committed offsets, for the partitions that have one."""
        group = self._properties["group.id"]
        request = ConsumerGroupTopicPartitions(group, [TopicPartition(*p) for p in partitions])
        asked = self._admin.list_consumer_group_offsets([request], request_timeout=TIMEOUT_S)
        offsets = (await _answers(asked))[group].topic_partitions
        return {Partition(o.topic, o.partition): o.offset for o in offsets if o.offset >= 0}

    async def oldest_offsets(self, partitions: Collection[Partition]) -> dict[Partition, int]:
        return await self._offsets(dict.fromkeys(partitions, _Spec.earliest()))

    async def records_from(
        self, offsets: Mapping[Partition, int]
    ) -> dict[Partition, FetchedRecord]:
        """The first record of each partition at or after an offset; else the end."""
        oldest = await self.oldest_offsets(offsets)
        ends = await self._offsets(dict.fromkeys(offsets, _Spec.latest()))
        starts = {p: max(oldest[p], min(offset, ends[p])) for p, offset in offsets.items()}
        return await self._read(starts, lambda p, record: record.offset >= offsets[p])

    async def records_after(
        self, times_ms: Mapping[Partition, int]
    ) -> dict[Partition, FetchedRecord]:
        """The first record of each partition that is newer than a time; else the end."""
        near = await self._offsets({p: _Spec.for_timestamp(t + 1) for p, t in times_ms.items()})
        ends = await self._offsets(dict.fromkeys(times_ms, _Spec.latest()))
        starts = {p: ends[p] if offset < 0 else offset for p, offset in near.items()}
        return await self._read(starts, lambda p, record: (record.timestamp_ms or 0) > times_ms[p])

    async def _offsets(self, kinds: Mapping[Partition, object]) -> dict[Partition, int]:
        if not kinds:
            return {}
        request = {TopicPartition(*partition): kind for partition, kind in kinds.items()}
        answers = await _answers(self._admin.list_offsets(request, request_timeout=TIMEOUT_S))
        return {Partition(p.topic, p.partition): answer.offset for p, answer in answers.items()}

    async def _read(
        self, starts: Mapping[Partition, int], is_wanted: Callable[[Partition, FetchedRecord], bool]
    ) -> dict[Partition, FetchedRecord]:
        """Read each partition up to its first wanted record, without joining the group."""
        found: dict[Partition, FetchedRecord] = {}
        if not starts:
            return found
        with closing(Consumer({**self._properties, **_READER})) as reader:
            reader.assign([partition.at(offset) for partition, offset in starts.items()])
            while len(found) < len(starts):
                partition, record = await _next_of(reader)
                if partition not in found and (record.is_end or is_wanted(partition, record)):
                    found[partition] = record
                    reader.pause([TopicPartition(*partition)])
        return found


def is_end(message: Any) -> bool:
    """Whether the message only reports that the consumer has reached the end of a partition."""
    error = message.error()
    return error is not None and error.code() == cast(Any, KafkaError)._PARTITION_EOF


async def _next_of(reader: Any) -> tuple[Partition, FetchedRecord]:
    for _ in range(round(TIMEOUT_S / READ_PAUSE_S)):
        if (message := reader.poll(0)) is None:
            await asyncio.sleep(READ_PAUSE_S)
            continue
        partition = Partition(message.topic(), message.partition())
        if is_end(message):
            return partition, FetchedRecord(message.offset())
        if message.error() is not None:
            raise KafkaException(message.error())
        checksum = checksum_of(message.key(), message.value())
        return partition, FetchedRecord(message.offset(), message.timestamp()[1], checksum)
    raise KafkaException(KafkaError(cast(Any, KafkaError)._TIMED_OUT, "no broker sends a record"))


async def _answers(futures: Mapping[Any, Any], ignored_code: int | None = None) -> dict[Any, Any]:
    """The results by key, except those that failed with the ignored code."""
    waits = map(asyncio.wrap_future, futures.values())
    outcomes = await asyncio.gather(*waits, return_exceptions=True)
    answers: dict[Any, Any] = {}
    for key, outcome in zip(futures, outcomes, strict=True):
        if not isinstance(outcome, BaseException):
            answers[key] = outcome
        elif not (isinstance(outcome, KafkaException) and outcome.args[0].code() == ignored_code):
            raise outcome
    return answers

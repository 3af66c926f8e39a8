"""Finds out where and as which series newly assigned partitions continue.

Asks the cluster for the last record of each partition, and compares it with Kafka. Drives
`ingest.producer_epochs`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import msgspec
import structlog

from restate_node.ingest.brokers import BrokerClient, Partition, Topic
from restate_node.ingest.cluster import FatalIngestError, IngressConnections
from restate_node.ingest.producer_epochs import (
    Bookmark,
    LastDelivered,
    LogContinuity,
    ProducerEpoch,
    decide,
)

logger = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class ResumePoint:
    """How a partition continues."""

    series: ProducerEpoch
    seek_to: int | None = None
    """Replaces the group's offset, which belongs to a former series."""
    is_former_unfinished: bool = False
    """Whether records below the series may be undelivered. They belong to the series before it."""


class ResumePointResolver:
    """Opens partitions for one consumer of the group."""

    def __init__(
        self,
        brokers: BrokerClient,
        cluster: IngressConnections,
        prefix: str,
        new_from: Mapping[Partition, int],
        first_topics: Mapping[str, Topic],
    ) -> None:
        """`new_from` has the decisions of an operator: the first new offset of each partition.
        `first_topics` has the topics as they were when the program started.
        """
        self._first_topics = first_topics
        self._brokers = brokers
        self._cluster = cluster
        self._prefix = prefix
        self._new_from = new_from

    def producer_id(self, partition: Partition, series: ProducerEpoch) -> str:
        return series.producer_id(f"{self._prefix}/{partition}")

    async def open(
        self, partitions: Sequence[Partition], topics: Mapping[str, Topic]
    ) -> dict[Partition, ResumePoint]:
        """Decide where each partition continues. Raises FatalIngestError if an operator must
        decide, and KafkaException.
        """
        resume_points = dict.fromkeys(partitions, ResumePoint(ProducerEpoch()))
        if not (delivered := await self._delivered(partitions)):
            return resume_points
        offsets = await self._brokers.group_offsets(delivered)
        oldest = await self._brokers.oldest_offsets(delivered)
        found = await self._brokers.records_from({p: last.offset for p, last in delivered.items()})
        undecided: dict[Partition, LogContinuity] = {}
        for partition, last in delivered.items():
            offset, following = offsets.get(partition), last.series_number + 1
            verdict = decide(last, topics[partition.topic].id, found[partition], offset is not None)
            if verdict is LogContinuity.SAME_LOG:
                resume_points[partition] = ResumePoint(last.series)
                _report_removed(partition, max(offset or 0, last.offset + 1), oldest[partition])
            elif verdict is LogContinuity.NEW_TOPIC:
                logger.warning("topic was created again", partition=str(partition))
                resume_points[partition] = ResumePoint(ProducerEpoch(following), oldest[partition])
            elif (first := self._new_from.get(partition)) is not None:
                logger.warning("offsets begin again", partition=str(partition), offset=first)
                start = max(oldest[partition], min(offset or 0, first))
                resume_points[partition] = ResumePoint(
                    ProducerEpoch(following, first), start, start < first
                )
            else:
                undecided[partition] = verdict
        if undecided:
            raise FatalIngestError(await self._advice(undecided, delivered, oldest))
        return resume_points

    async def _delivered(self, partitions: Sequence[Partition]) -> dict[Partition, LastDelivered]:
        """The last record of the last series. A series follows only one that has a record."""
        delivered: dict[Partition, LastDelivered] = {}
        series = ProducerEpoch()
        while partitions:
            by_id = {self.producer_id(partition, series): partition for partition in partitions}
            records = await self._cluster.last_records([*by_id])
            for record in records:
                stored = record.bookmark
                bookmark = msgspec.msgpack.decode(stored, type=Bookmark) if stored else None
                partition = by_id[record.producer_id]
                topic_id = bookmark.topic_id if bookmark else self._first_topics[partition.topic].id
                delivered[partition] = LastDelivered(
                    series.number, record.offset, topic_id, bookmark
                )
            partitions = [by_id[record.producer_id] for record in records]
            series = ProducerEpoch(series.number + 1)
        return delivered

    async def _advice(
        self,
        undecided: Mapping[Partition, LogContinuity],
        delivered: Mapping[Partition, LastDelivered],
        oldest: Mapping[Partition, int],
    ) -> str:
        """Timestamps come from producers, so they are good for advice and not for a decision."""
        times_ms = {p: mark.timestamp_ms for p in undecided if (mark := delivered[p].bookmark)}
        newer = await self._brokers.records_after(times_ms)
        firsts = {
            p: min(newer[p].offset, delivered[p].offset) if p in newer else oldest[p]
            for p in sorted(undecided)
        }
        options = " ".join(f"--new-from {p}={offset}" for p, offset in firsts.items())
        partition = next(iter(firsts))
        last = f"{partition} was delivered up to offset {delivered[partition].offset}"
        if undecided[partition] is LogContinuity.UNCERTAIN:
            return (
                f"{last}, but the group has no offset. If the topic is the same, reset the group's "
                f"offsets to the earliest; if it was created again, start once with {options}"
            )
        which = "first newer record" if partition in newer else "oldest record"
        return (
            f"{last}, but Kafka has lost that record and uses its offset again. "
            f"To deliver from the {which} on, start once with {options}"
        )


def _report_removed(partition: Partition, next_offset: int, oldest_offset: int) -> None:
    if next_offset < oldest_offset:
        offsets = f"{next_offset} to {oldest_offset - 1}"
        logger.warning(
            "Kafka has deleted unread records", partition=str(partition), offsets=offsets
        )

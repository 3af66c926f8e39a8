"""Finds the offset at which each newly assigned Kafka partition continues, and its producer id (the
*series* of `producer_epochs`).

Asks the cluster for the last record of each partition, and compares it with Kafka. Drives
`tools.ingest.producer_epochs`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

import msgspec
import structlog

from restate_node.tools.ingest.brokers import BrokerClient, Partition, Topic
from restate_node.tools.ingest.cluster import FatalIngestError, IngressConnections
from restate_node.tools.ingest.producer_epochs import (
    Bookmark,
    FetchedRecord,
    LastDelivered,
    LogContinuity,
    Offsets,
    ProducerEpoch,
    decide,
    first_unread,
    resume_offset,
)

logger = structlog.get_logger(__name__)

RESET_ADVICE: Final = "reset the group's offset, or set auto.offset.reset=earliest"


class OffsetReset(Enum):
    """The meaning of `auto.offset.reset`."""

    EARLIEST = auto()
    LATEST = auto()
    ERROR = auto()

    @staticmethod
    def named(value: str) -> OffsetReset:
        """Parse a value of `auto.offset.reset`. librdkafka has several names for each."""
        if value.lower() in ("latest", "largest", "end"):
            return OffsetReset.LATEST
        return OffsetReset.ERROR if value.lower() == "error" else OffsetReset.EARLIEST


@dataclass(frozen=True, slots=True)
class ResumePoint:
    """The offset and the producer series with which a Kafka partition resumes."""

    series: ProducerEpoch
    seek_to: int | None = None
    """The offset to continue at, in place of the group's."""
    is_former_unfinished: bool = False
    """Whether records below the series may be undelivered. They belong to the series before it."""
    former_first_offset: int = 0
    is_new: bool = False
    """Whether the partition has never delivered a record. Its first record begins the series."""
    passed_below: int = 0
    """The group had passed the offsets below this one, so a bad record there stops nothing."""
    delivered: int | None = None
    """The last record of the series that the cluster has."""


class ResumePointResolver:
    """Decides where each assigned partition resumes, for one consumer of the group."""

    def __init__(
        self,
        brokers: BrokerClient,
        cluster: IngressConnections,
        prefix: str,
        new_from: Mapping[Partition, int],
        first_topics: Mapping[str, Topic],
        reset: OffsetReset = OffsetReset.EARLIEST,
        hidden_policies: set[str] | None = None,
        skips_bad_records: bool = False,
    ) -> None:
        """Create a resolver for the producers whose ids begin with `prefix`.

        `new_from` has an operator's decisions: the first new offset of each partition.
        `first_topics` has the topics as they were when the program started. `hidden_policies`
        collects the topics about which the program has warned.
        """
        self._reset = reset
        self._skips_bad_records = skips_bad_records
        self._hidden_policies = set[str]() if hidden_policies is None else hidden_policies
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
        delivered = await self._delivered(partitions)
        found = await self._brokers.records_from({p: last.offset for p, last in delivered.items()})
        # After the records, so that the oldest offset explains what retention removed meanwhile.
        offsets = await self._brokers.offsets(partitions)
        points = {p: self._first_start(offsets[p]) for p in partitions if p not in delivered}
        verdicts = {
            p: await self._verdict(p, last, topics[p.topic], found[p], offsets[p])
            for p, last in delivered.items()
        }
        same = {p: last for p, last in delivered.items() if verdicts[p] is LogContinuity.SAME_LOG}
        ahead = {
            p: n for p, last in same.items() if (offsets[p].group or 0) > (n := last.offset + 1)
        }
        later = await self._brokers.records_from(ahead, reads_aborted=False)
        for partition, last in delivered.items():
            if partition in same:
                point = self._continued(partition, last, offsets[partition], later.get(partition))
            else:
                point = self._next_series(partition, last, offsets[partition], verdicts[partition])
            if point is not None:
                points[partition] = point
        if undecided := {p: verdict for p, verdict in verdicts.items() if p not in points}:
            raise FatalIngestError(await self._advice(undecided, delivered, offsets))
        skips = self._skips_bad_records
        unread = {p: first_unread(last, offsets[p], skips) for p, last in same.items()}
        if self._reset is OffsetReset.EARLIEST:
            groups = ((p, offsets[p].group) for p in partitions if p not in delivered)
            unread |= {p: group for p, group in groups if group is not None}
        self._check_not_deleted(unread, offsets)
        return points

    def _first_start(self, offsets: Offsets) -> ResumePoint:
        """The resume point of a partition that has never delivered a record."""
        skips = self._reset is OffsetReset.LATEST and not offsets.is_group_valid
        return ResumePoint(ProducerEpoch(), offsets.end if skips else None, is_new=True)

    def _check_not_deleted(
        self, unread: Mapping[Partition, int], offsets: Mapping[Partition, Offsets]
    ) -> None:
        """Raise FatalIngestError if Kafka has deleted unread records, unless that is accepted."""
        deleted = {p: first for p, first in sorted(unread.items()) if first < offsets[p].oldest}
        ranges = {p: f"{first} to {offsets[p].oldest - 1}" for p, first in deleted.items()}
        # An option that is left over from an earlier loss lies below the unread records.
        if stopped := [p for p, first in deleted.items() if self._new_from.get(p, 0) <= first]:
            options = " ".join(f"--new-from {p}={offsets[p].oldest}" for p in stopped)
            raise FatalIngestError(
                f"Kafka has deleted unread records of {stopped[0]}, offsets {ranges[stopped[0]]}. "
                f"To continue without them, start once with {options}"
            )
        for partition, text in ranges.items():
            name = str(partition)
            logger.warning("Kafka has deleted unread records", partition=name, offsets=text)

    async def _verdict(
        self,
        partition: Partition,
        last: LastDelivered,
        topic: Topic,
        found: FetchedRecord,
        offsets: Offsets,
    ) -> LogContinuity:
        has_gap = offsets.oldest <= last.offset < found.offset
        may_be_removed = not has_gap or await self._may_be_compacted(partition.topic)
        return decide(last, topic.id, found, offsets.group is not None, may_be_removed)

    async def _may_be_compacted(self, topic: str) -> bool:
        is_compacted = await self._brokers.is_compacted(topic)
        if is_compacted is None and topic not in self._hidden_policies:
            self._hidden_policies.add(topic)
            logger.warning(
                "cleanup.policy is hidden; assuming that compaction removed the last record",
                topic=topic,
                remedy="allow DescribeConfigs on the topic",
            )
        return is_compacted is not False

    def _continued(
        self,
        partition: Partition,
        last: LastDelivered,
        offsets: Offsets,
        later: FetchedRecord | None,
    ) -> ResumePoint | None:
        """Where a partition resumes in its current series, or None if an operator must decide.

        `later` is the record after the last delivered one. It is given only if the group's offset
        is ahead.
        """
        name, group = str(partition), offsets.group
        if self._reset is OffsetReset.ERROR and not offsets.is_group_valid:
            raise FatalIngestError(f"{partition}: the group has no valid offset; {RESET_ADVICE}")
        following = later.offset if later else last.offset + 1
        start = resume_offset(last, offsets, following, self._skips_bad_records)
        if start is None:
            if (start := self._new_from.get(partition)) is None:
                return None
            start = min(max(offsets.oldest, start), offsets.end)
        elif not last.knows_first_offset and start < last.offset:
            logger.warning("repeating from the group's offset", partition=name, offset=start)
        if group is None or start < group:
            logger.warning("resuming at the bookmark", partition=name, offset=start, group=group)
        series = last.series if last.knows_first_offset else ProducerEpoch(0, start)
        passed = group if group is not None and offsets.is_group_valid else 0
        # A seek commits. That stores why the offsets before `start` need no delivery.
        is_stored = start == group and (
            start <= last.offset + 1 or offsets.delivered == last.offset
        )
        seek_to = None if is_stored else start
        return ResumePoint(series, seek_to, passed_below=passed, delivered=last.offset)

    def _next_series(
        self, partition: Partition, last: LastDelivered, offsets: Offsets, verdict: LogContinuity
    ) -> ResumePoint | None:
        number = last.series_number + 1
        if verdict is LogContinuity.NEW_TOPIC:
            hint = "if another Kafka cluster has the same id, give each cluster its own --group"
            logger.warning("topic was created again", partition=str(partition), hint=hint)
            return ResumePoint(ProducerEpoch(number), offsets.oldest)
        if (first := self._new_from.get(partition)) is None:
            return None
        logger.warning("offsets begin again", partition=str(partition), offset=first)
        former_first = last.series.first_offset
        start = max(offsets.oldest, min(max(offsets.group or 0, former_first), first))
        return ResumePoint(ProducerEpoch(number, first), start, start < first, former_first)

    async def _delivered(self, partitions: Sequence[Partition]) -> dict[Partition, LastDelivered]:
        """The last record that the cluster has from each partition, in its newest series.

        The search ends at the first series without a record, since none can follow that one.
        """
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
        offsets: Mapping[Partition, Offsets],
    ) -> str:
        """Advice for the operator's decision.

        Timestamps come from producers, so they are good for advice and not for a decision.
        """
        same = {p for p, verdict in undecided.items() if verdict is LogContinuity.SAME_LOG}
        marks = {p: delivered[p].bookmark for p in undecided.keys() - same}
        times_ms = {p: mark.timestamp_ms for p, mark in marks.items() if mark}
        newer = await self._brokers.records_after(times_ms)
        firsts = {p: offsets[p].oldest for p in sorted(undecided)}
        firsts |= {p: min(record.offset, delivered[p].offset) for p, record in newer.items()}
        firsts |= {p: delivered[p].offset + 1 for p in same}
        options = " ".join(f"--new-from {p}={offset}" for p, offset in firsts.items())
        partition = next(iter(firsts))
        offset = delivered[partition].offset
        last = f"{partition} was delivered up to offset {offset}"
        if partition in same:
            return (
                f"{last} by an earlier release, which did not store where it began, and the "
                "group's offset is lost or reset. If that release crashed or the cluster was "
                "restored, lower the proposed offset, at most to where the group began. To "
                f"continue after that record, start once with {options}"
            )
        if undecided[partition] is LogContinuity.UNCERTAIN:
            return (
                f"{last}, but the group has no offset. If the topic is the same, set the group's "
                f"offset to {offset + 1}; if it was created again, start once with {options}"
            )
        which = "first newer record" if partition in newer else "oldest record"
        return (
            f"{last}, but Kafka has lost that record and uses its offset again. "
            f"To deliver from the {which} on, start once with {options}"
        )

"""Decides whether a Kafka partition still is the log from which the cluster has its records.

The cluster drops each offset up to the highest that it has from a producer. That is right only
while an offset always means the same record. Kafka uses offsets again when a topic is created
again, when a broker loses its data, and when a new leader lacks the end of the log. The offsets of
the group may be lost in the same event, so only the cluster can remember what it got:

    each record ─ Bookmark ─▶ the cluster keeps that of the last record
                                   │ before a consumer sends anything
    the record at that offset ─▶ decide ─┬▶ the same record: continue the series
                                         ├▶ another topic: begin the next series
                                         └▶ the same topic, another record: an operator decides

A *series* is a stretch of records with unique offsets. Each series is a producer of its own.

The cluster has each record from the first offset of a series up to the last round, which a crash
may have left incomplete. So a consumer may repeat any record of the series, but no earlier one: a
partition of the cluster that has no record of the producer would run it. `resume_offset` keeps
within that range.

Driven by `tools.ingest.resume_points`.
"""

from __future__ import annotations

import zlib
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

import msgspec

NO_TOPIC_ID: Final = 0
"""Stands for a missing topic id: brokers before Kafka 2.8 report none."""


class Bookmark(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a Kafka record. Clusters store bookmarks, so add new fields only at the end."""

    topic_id: int
    first_offset: int
    """The first offset of the record's series."""
    timestamp_ms: int
    checksum: int
    acknowledged_below: int | None = None
    """The cluster had all earlier records of the series when this one was queued. None up to
    format 7, which also has 0 as the first offset of series 0, wherever that began.
    """


def checksum_of(key: bytes | None, value: bytes | None) -> int:
    """The checksum for a bookmark. It MUST never change."""
    return zlib.crc32(value or b"", zlib.crc32(key or b""))


@dataclass(frozen=True, slots=True)
class ProducerEpoch:
    """A series: a stretch of a partition's records with unique offsets, and its own producer id.

    Series 0 has the producer id that data of format 2 has, too.
    """

    number: int = 0
    first_offset: int = 0

    def producer_id(self, base: str) -> str:
        return f"{base}#{self.number}" if self.number else base


@dataclass(frozen=True, slots=True)
class LastDelivered:
    """The last record that the cluster has from a partition."""

    series_number: int
    offset: int
    topic_id: int
    """The topic's id in the bookmark, or else the first id that this program has seen."""
    bookmark: Bookmark | None
    """The record's bookmark. None in data of format 2, and from Restate's server."""

    @property
    def series(self) -> ProducerEpoch:
        return ProducerEpoch(self.series_number, self.bookmark.first_offset if self.bookmark else 0)

    @property
    def knows_first_offset(self) -> bool:
        is_current = self.bookmark is not None and self.bookmark.acknowledged_below is not None
        return is_current or self.series != ProducerEpoch()


@dataclass(frozen=True, slots=True)
class Offsets:
    """What Kafka reports about a partition."""

    oldest: int
    end: int
    group: int | None
    delivered: int | None = None
    """The cluster's last record when this program committed the group's offset. No offset between
    the two needs a delivery. None if another program has committed, such as a tool that resets."""

    @property
    def is_group_valid(self) -> bool:
        return self.group is not None and self.oldest <= self.group <= self.end


@dataclass(frozen=True, slots=True)
class FetchedRecord:
    """A record in Kafka, or the end of its partition."""

    offset: int
    timestamp_ms: int | None = None
    checksum: int | None = None

    @property
    def is_end(self) -> bool:
        return self.checksum is None


class LogContinuity(Enum):
    """How a partition relates to the records that the cluster has from it."""

    SAME_LOG = auto()
    NEW_TOPIC = auto()
    """The topic is another one, so all its records are new."""
    REWRITTEN = auto()
    """The last delivered record is lost. Earlier ones may have survived."""
    UNCERTAIN = auto()
    """There is no bookmark, and the group has no offset, as after the deletion of a topic."""


def decide(
    delivered: LastDelivered,
    topic_id: int,
    found: FetchedRecord,
    has_group_offset: bool,
    may_be_removed: bool = True,
) -> LogContinuity:
    """Decide whether a Kafka partition is still the log from which the cluster got its records.

    `delivered` is the last record that the cluster got. `found` is Kafka's first record at or after
    that offset, or the end of the partition. `may_be_removed` says whether retention or compaction
    can explain a gap at that offset. If it is false, a gap is taken to be the marker of a
    transaction.
    """
    offset, bookmark = delivered.offset, delivered.bookmark
    if bookmark and found == FetchedRecord(offset, bookmark.timestamp_ms, bookmark.checksum):
        return LogContinuity.SAME_LOG
    if delivered.topic_id != topic_id and NO_TOPIC_ID not in (delivered.topic_id, topic_id):
        return LogContinuity.NEW_TOPIC
    # Retention or compaction has removed the record. The cluster drops nothing that follows it.
    is_removed = found.offset > offset and may_be_removed
    if not is_removed and (bookmark or found.is_end):
        return LogContinuity.REWRITTEN
    return LogContinuity.SAME_LOG if bookmark or has_group_offset else LogContinuity.UNCERTAIN


def resume_offset(
    delivered: LastDelivered, offsets: Offsets, following: int, skips_bad_records: bool = False
) -> int | None:
    """The offset at which to resume a partition whose log is unchanged.

    Returns None if only an operator can know. `following` is the offset of the first record after
    the delivered one, or any offset between the two. The group's offset is used only if it skips no
    record, and repeats none from before the series.

    If the group is ahead of the cluster, the cluster may have been restored to the middle of a
    round, so that round is repeated. With `skips_bad_records` it is not repeated. The group is then
    ahead in normal operation too, and after a change of the route a repeated record would run
    twice.
    """
    group, bookmark = offsets.group, delivered.bookmark
    if group is not None and group > delivered.offset:
        below = bookmark.acknowledged_below if bookmark and not skips_bad_records else None
        if group > following and below is not None and below < delivered.offset:
            return max(offsets.oldest, below)
        return max(offsets.oldest, min(group, following))
    if not delivered.knows_first_offset and max(group or 0, offsets.oldest) < delivered.offset:
        # A reset to the earliest offset may lead to records from before the series.
        return group if group is not None and group > offsets.oldest else None
    if group is None:
        group = (bookmark and bookmark.acknowledged_below) or 0
    return max(offsets.oldest, delivered.series.first_offset, group)


def first_unread(last: LastDelivered, offsets: Offsets, skips_bad_records: bool = False) -> int:
    """The first offset that may have a record to deliver. Kafka has lost it if it is too old.

    The group also passes markers, aborted records, skipped records and accepted losses. But after
    a reset, or a restore of the cluster, it has passed records that the cluster lacks.
    """
    following, group = last.offset + 1, offsets.group or 0
    if offsets.delivered is not None:
        has_passed = offsets.delivered <= last.offset
    else:  # Release 0.14.0 stored no such fact. A single offset is the marker of a transaction.
        has_passed = skips_bad_records or group == following + 1
    return max(following, group) if has_passed else following

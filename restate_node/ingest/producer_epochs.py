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

Driven by `ingest.resume_points`.
"""

from __future__ import annotations

import zlib
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

import msgspec

NO_TOPIC_ID: Final = 0
"""Brokers before Kafka 2.8 report no id."""


class Bookmark(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a record. Clusters store it, so only append fields."""

    topic_id: int
    first_offset: int
    """Where its series begins."""
    timestamp_ms: int
    checksum: int


def checksum_of(key: bytes | None, value: bytes | None) -> int:
    """The checksum for a bookmark. It MUST never change."""
    return zlib.crc32(value or b"", zlib.crc32(key or b""))


@dataclass(frozen=True, slots=True)
class ProducerEpoch:
    """Number 0 is the producer that release 0.2.0 uses, too."""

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
    """That of the bookmark; else the first id that this program has seen."""
    bookmark: Bookmark | None
    """None if release 0.2.0 has sent or stored the record."""

    @property
    def series(self) -> ProducerEpoch:
        return ProducerEpoch(self.series_number, self.bookmark.first_offset if self.bookmark else 0)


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
    """All its records are new."""
    REWRITTEN = auto()
    """The last delivered record is lost. Earlier ones may have survived."""
    UNCERTAIN = auto()
    """There is no bookmark, and the group has no offset, as after the deletion of a topic."""


def decide(
    delivered: LastDelivered, topic_id: int, found: FetchedRecord, has_group_offset: bool
) -> LogContinuity:
    """`found` is the first record from the delivered offset on, or else the end."""
    offset, bookmark = delivered.offset, delivered.bookmark
    if bookmark and found == FetchedRecord(offset, bookmark.timestamp_ms, bookmark.checksum):
        return LogContinuity.SAME_LOG
    if delivered.topic_id != topic_id and NO_TOPIC_ID not in (delivered.topic_id, topic_id):
        return LogContinuity.NEW_TOPIC
    # Retention or compaction has removed the record. The cluster drops nothing that follows it.
    is_removed = found.offset > offset
    if not is_removed and (bookmark or found.is_end):
        return LogContinuity.REWRITTEN
    return LogContinuity.SAME_LOG if bookmark or has_group_offset else LogContinuity.UNCERTAIN

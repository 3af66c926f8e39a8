"""Whether a Kafka partition still is the log from which the cluster has its records."""

from __future__ import annotations

import pytest

from restate_node.ingest.producer_epochs import (
    NO_TOPIC_ID,
    Bookmark,
    FetchedRecord,
    LastDelivered,
    LogContinuity,
    ProducerEpoch,
    checksum_of,
    decide,
)

OLD, NEW = 1, 2
SAME = FetchedRecord(9, 500, 77)
OTHER_VALUE, OTHER_TIME, LATER = (
    FetchedRecord(9, 500, 78),
    FetchedRecord(9, 501, 77),
    FetchedRecord(12, 600, 5),
)


@pytest.mark.parametrize("has_group_offset", [False, True])
@pytest.mark.parametrize(
    ("former_id", "topic_id", "found", "verdict"),
    [
        (OLD, OLD, SAME, LogContinuity.SAME_LOG),
        (OLD, NEW, SAME, LogContinuity.SAME_LOG),
        (OLD, OLD, LATER, LogContinuity.SAME_LOG),
        (OLD, OLD, FetchedRecord(10), LogContinuity.SAME_LOG),
        (NO_TOPIC_ID, NEW, LATER, LogContinuity.SAME_LOG),
        (OLD, NEW, FetchedRecord(0), LogContinuity.NEW_TOPIC),
        (OLD, NEW, OTHER_TIME, LogContinuity.NEW_TOPIC),
        (OLD, NEW, LATER, LogContinuity.NEW_TOPIC),
        (OLD, OLD, FetchedRecord(9), LogContinuity.REWRITTEN),
        (OLD, OLD, OTHER_VALUE, LogContinuity.REWRITTEN),
        (OLD, OLD, OTHER_TIME, LogContinuity.REWRITTEN),
        (NO_TOPIC_ID, NO_TOPIC_ID, FetchedRecord(3), LogContinuity.REWRITTEN),
    ],
)
def test_with_a_bookmark(
    former_id: int,
    topic_id: int,
    found: FetchedRecord,
    verdict: LogContinuity,
    has_group_offset: bool,
) -> None:
    """Goal: the record decides, then the topic's id, and never the group. How: a table."""
    delivered = LastDelivered(0, 9, former_id, Bookmark(former_id, 0, 500, 77))
    assert decide(delivered, topic_id, found, has_group_offset) is verdict


@pytest.mark.parametrize(
    ("found", "has_group_offset", "verdict"),
    [
        (SAME, True, LogContinuity.SAME_LOG),
        (FetchedRecord(10), True, LogContinuity.SAME_LOG),
        (SAME, False, LogContinuity.UNCERTAIN),
        (FetchedRecord(9), True, LogContinuity.REWRITTEN),
        (FetchedRecord(0), False, LogContinuity.REWRITTEN),
    ],
)
def test_without_a_bookmark(
    found: FetchedRecord, has_group_offset: bool, verdict: LogContinuity
) -> None:
    """Goal: groups of release 0.2.0 continue, unless that may lose records. How: a table."""
    assert decide(LastDelivered(0, 9, OLD, None), OLD, found, has_group_offset) is verdict
    assert (
        decide(LastDelivered(0, 9, OLD, None), NEW, found, has_group_offset)
        is LogContinuity.NEW_TOPIC
    )


def test_what_clusters_store_stays_the_same() -> None:
    """Goal: a new release knows the producers and bookmarks of this one. How: fixed values."""
    assert [ProducerEpoch(number).producer_id("p") for number in (0, 1)] == ["p", "p#1"]
    assert checksum_of(b"1234", b"56789") == 0xCBF43926

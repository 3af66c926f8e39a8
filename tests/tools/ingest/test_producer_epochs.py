"""Whether a Kafka partition still is the log from which the cluster has its records."""

from __future__ import annotations

import pytest

from restate_node.tools.ingest.producer_epochs import (
    NO_TOPIC_ID,
    Bookmark,
    FetchedRecord,
    LastDelivered,
    LogContinuity,
    Offsets,
    ProducerEpoch,
    checksum_of,
    decide,
    first_unread,
    resume_offset,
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


def test_a_gap_that_nothing_explains() -> None:
    """Goal: a marker at the last offset is a cut log. How: the topic is not compacted."""
    delivered = LastDelivered(0, 9, OLD, Bookmark(OLD, 0, 500, 77))
    assert decide(delivered, OLD, LATER, True, may_be_removed=False) is LogContinuity.REWRITTEN


CURRENT = Bookmark(OLD, 20, 500, 77, acknowledged_below=45)
FORMER = Bookmark(OLD, 0, 500, 77)


@pytest.mark.parametrize(
    ("bookmark", "oldest", "group", "following", "expected"),
    [
        (CURRENT, 0, 51, 51, 51),
        (CURRENT, 0, 30, 51, 30),  # a crash, or a reset after a restore
        (CURRENT, 0, 0, 51, 20),
        (CURRENT, 0, None, 51, 45),
        (CURRENT, 48, None, 51, 48),
        (CURRENT, 60, 51, 51, 60),
        (CURRENT, 0, 53, 53, 53),  # markers
        (CURRENT, 0, 70, 53, 45),  # the group has passed records
        (CURRENT, 48, 70, 53, 48),
        (Bookmark(OLD, 20, 500, 77, acknowledged_below=50), 0, 70, 53, 53),
        (CURRENT, 0, 200, 100, 45),  # the group is beyond the end
        (FORMER, 0, 51, 51, 51),
        (FORMER, 0, 30, 51, 30),
        (FORMER, 0, 70, 51, 51),
        (FORMER, 0, 0, 51, None),
        (FORMER, 10, 5, 51, None),
        (FORMER, 0, None, 51, None),
        (FORMER, 50, None, 51, 50),
        (FORMER, 60, None, 51, 60),
        (None, 0, 0, 51, None),
        (Bookmark(OLD, 20, 500, 77), 0, None, 51, 20),  # after a rollback
    ],
)
def test_where_a_log_continues(
    bookmark: Bookmark | None, oldest: int, group: int | None, following: int, expected: int | None
) -> None:
    """Goal: no skipped record, none before the series, and no guess. How: a table, in which the
    last delivered offset is 50.
    """
    delivered = LastDelivered(0, 50, OLD, bookmark)
    assert resume_offset(delivered, Offsets(oldest, 100, group), following) == expected


def test_skipped_records_cause_no_repeat() -> None:
    """Goal: the route may change once there is no lag. How: the group has passed bad records."""
    delivered, offsets = LastDelivered(0, 50, OLD, CURRENT), Offsets(0, 100, 70)
    assert resume_offset(delivered, offsets, 51, skips_bad_records=True) == 51


@pytest.mark.parametrize(
    ("group", "delivered", "skips", "expected"),
    [
        (20, 10, False, 20),  # markers, aborted records, or an accepted loss
        (5, 4, False, 11),
        (20, 19, False, 11),  # The cluster was restored.
        (12, 11, True, 11),
        (20, None, False, 11),  # A tool has reset the group.
        (12, None, False, 12),
        (None, None, False, 11),
    ],
)
def test_the_first_unread_offset(group, delivered, skips, expected) -> None:
    """Goal: only offsets that the program has not passed count as lost. How: a bookmark at 10."""
    last = LastDelivered(0, 10, 1, None)
    assert first_unread(last, Offsets(0, 100, group, delivered), skips) == expected

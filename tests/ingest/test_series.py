"""Whether a Kafka partition still is the log from which the cluster has its records."""

from __future__ import annotations

import pytest

from restate_node.ingest.series import (
    NO_TOPIC_ID,
    Bookmark,
    Delivered,
    Found,
    Relation,
    Series,
    checksum_of,
    decide,
)

OLD, NEW = 1, 2
SAME = Found(9, 500, 77)
OTHER_VALUE, OTHER_TIME, LATER = Found(9, 500, 78), Found(9, 501, 77), Found(12, 600, 5)


@pytest.mark.parametrize("has_group_offset", [False, True])
@pytest.mark.parametrize(
    ("former_id", "topic_id", "found", "verdict"),
    [
        (OLD, OLD, SAME, Relation.SAME_LOG),
        (OLD, NEW, SAME, Relation.SAME_LOG),
        (OLD, OLD, LATER, Relation.SAME_LOG),
        (OLD, OLD, Found(10), Relation.SAME_LOG),
        (NO_TOPIC_ID, NEW, LATER, Relation.SAME_LOG),
        (OLD, NEW, Found(0), Relation.NEW_TOPIC),
        (OLD, NEW, OTHER_TIME, Relation.NEW_TOPIC),
        (OLD, NEW, LATER, Relation.NEW_TOPIC),
        (OLD, OLD, Found(9), Relation.REWRITTEN),
        (OLD, OLD, OTHER_VALUE, Relation.REWRITTEN),
        (OLD, OLD, OTHER_TIME, Relation.REWRITTEN),
        (NO_TOPIC_ID, NO_TOPIC_ID, Found(3), Relation.REWRITTEN),
    ],
)
def test_with_a_bookmark(
    former_id: int, topic_id: int, found: Found, verdict: Relation, has_group_offset: bool
) -> None:
    """Goal: the record decides, then the topic's id, and never the group. How: a table."""
    delivered = Delivered(0, 9, former_id, Bookmark(former_id, 0, 500, 77))
    assert decide(delivered, topic_id, found, has_group_offset) is verdict


@pytest.mark.parametrize(
    ("found", "has_group_offset", "verdict"),
    [
        (SAME, True, Relation.SAME_LOG),
        (Found(10), True, Relation.SAME_LOG),
        (SAME, False, Relation.UNCERTAIN),
        (Found(9), True, Relation.REWRITTEN),
        (Found(0), False, Relation.REWRITTEN),
    ],
)
def test_without_a_bookmark(found: Found, has_group_offset: bool, verdict: Relation) -> None:
    """Goal: groups of release 0.2.0 continue, unless that may lose records. How: a table."""
    assert decide(Delivered(0, 9, OLD, None), OLD, found, has_group_offset) is verdict
    assert decide(Delivered(0, 9, OLD, None), NEW, found, has_group_offset) is Relation.NEW_TOPIC


def test_what_clusters_store_stays_the_same() -> None:
    """Goal: a new release knows the producers and bookmarks of this one. How: fixed values."""
    assert [Series(number).producer_id("p") for number in (0, 1)] == ["p", "p#1"]
    assert checksum_of(b"1234", b"56789") == 0xCBF43926

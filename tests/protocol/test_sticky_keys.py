"""The choice of a partition for calls without a key."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from restate_node.protocol.sticky_keys import (
    FAN_OUT_SERIES_CALLS,
    SERIES_PER_LIMIT,
    FanOutKeys,
    Locality,
    StickyKeys,
)

LOCAL, REMOTE, UNAVAILABLE = Locality
SERIES_CALLS = 10


def keys_over(partitions: list[Locality]) -> StickyKeys:
    return StickyKeys(
        lambda key: partitions[key % len(partitions)], Random(1), SERIES_CALLS * SERIES_PER_LIMIT
    )


@pytest.mark.parametrize(
    ("partitions", "used"),
    [
        ([LOCAL, LOCAL, LOCAL], {0, 1, 2}),
        ([REMOTE, LOCAL, UNAVAILABLE], {1}),
        ([REMOTE, UNAVAILABLE, REMOTE], {0, 2}),
    ],
)
def test_the_nearest_partitions_share_the_series(partitions, used) -> None:
    """Goal: few hops, large batches and an even load. How: count the partitions of 90 series."""
    keys, counts = keys_over(partitions), Counter()
    for _ in range(90):
        (key,) = {keys.next("Greeter") for _ in range(SERIES_CALLS)}
        counts[key % 3] += 1
    assert set(counts) == used
    assert max(counts.values()) < 2 * min(counts.values())


def test_a_series_follows_the_limit() -> None:
    """Goal: a reloaded limit of one spreads the calls. How: the keys of a former series."""
    keys = keys_over([LOCAL, LOCAL])
    keys.fit_to(1)
    assert len({keys.next("Greeter") for _ in range(SERIES_CALLS)}) > 1


@pytest.mark.parametrize(
    ("before", "after"), [(LOCAL, REMOTE), (REMOTE, UNAVAILABLE), (UNAVAILABLE, UNAVAILABLE)]
)
def test_calls_do_not_stay_with_a_lost_leader(before, after) -> None:
    """Goal: no call waits while another partition is ready. How: move leaders in a series."""
    partitions = [before, before]
    keys = keys_over(partitions)
    first = keys.next("Greeter") % 2
    partitions[first], partitions[1 - first] = after, LOCAL
    assert keys.next("Greeter") % 2 != first


def test_the_series_of_a_fan_out_go_to_all_available_partitions() -> None:
    """Goal: large batches and an even load. How: count the partitions of 90 series."""
    partitions, counts = [LOCAL, UNAVAILABLE, REMOTE], Counter()
    keys = FanOutKeys(lambda key: partitions[key % 3], Random(1))
    for _ in range(90):
        (key,) = {keys.next("Greeter") for _ in range(FAN_OUT_SERIES_CALLS)}
        counts[key % 3] += 1
    assert set(counts) == {0, 2}
    assert max(counts.values()) < 2 * min(counts.values())

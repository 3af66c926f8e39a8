"""Which clocks are wrong, and what time it is in the cluster."""

from __future__ import annotations

import pytest

from restate_node.protocol.clock_skew import ClockSkews
from restate_node.types.ids import PlainNodeId
from restate_node.types.options.gossip import GossipOptions

PEER = PlainNodeId(2)
LASTING_S = 5.0
NOON_MS = 1_750_000_000_000


def hear(skews: ClockSkews, node: int, ahead_ms: int, now: float, own_ahead_ms: int = 0) -> bool:
    """A gossip of a node whose clock is ahead; `now` is seconds after noon."""
    time_ms = NOON_MS + round(now * 1000)
    return skews.heard(PlainNodeId(node), time_ms + ahead_ms, time_ms + own_ahead_ms, now)


def measure(skews: ClockSkews, ahead_ms: int, since: float) -> bool:
    """A full measurement: one gossip is quick, the others wait on their way."""
    late = [hear(skews, PEER, ahead_ms - 2000, since) for _ in range(100)]
    assert not any(late)
    assert not hear(skews, PEER, ahead_ms - 5, since + LASTING_S / 2)
    return hear(skews, PEER, ahead_ms - 2000, since + LASTING_S)


def test_reports_follow_lasting_changes_only() -> None:
    """Goal: one report for each change, none for slow messages or for a clock at the threshold.

    How: a clock that drifts about the threshold, jumps, and is set right.
    """
    skews = ClockSkews(GossipOptions())
    drift = (0, 900, -900, 1100, 900, 1100, 3_600_000, 3_600_500, 300, -900, 0)
    reported = [
        skews.ahead_ms(PEER) for at, ms in enumerate(drift) if measure(skews, ms, 10.0 * at)
    ]
    assert reported == [1095, 3_599_995, 0]


@pytest.mark.parametrize(
    ("peers", "expected"),
    [
        pytest.param({2: 0, 3: 0}, {}, id="all agree"),
        pytest.param({2: -2000, 3: 0}, {2: -2000}, id="one is behind"),
        pytest.param({2: -5000, 3: -5100}, {1: 5000}, id="it is this node's own"),
        pytest.param({2: 60_000}, {2: 60_000}, id="two nodes"),
        pytest.param({}, {}, id="one node"),
    ],
)
def test_wrong_clocks_differ_from_the_middle(
    peers: dict[int, int], expected: dict[int, int]
) -> None:
    """Goal: operators learn whose clock is wrong, whichever node they ask."""
    skews = ClockSkews(GossipOptions())
    for node, ahead_ms in peers.items():
        for now in (0.0, LASTING_S):
            hear(skews, node, ahead_ms, now)
    assert skews.wrong_clocks(PlainNodeId(1), map(PlainNodeId, peers)) == expected


@pytest.mark.parametrize(
    ("own_ahead_ms", "peers", "cluster_ahead_ms"),
    [
        pytest.param(3_600_000, {2: 0, 3: 0}, 0, id="the own clock is ahead"),
        pytest.param(-3_600_000, {2: 0, 3: 0}, 0, id="the own clock is behind"),
        pytest.param(0, {2: 3_600_000, 3: 0}, 0, id="another one is"),
        pytest.param(500, {2: 0, 3: 0}, 500, id="near enough"),
        pytest.param(-5000, {2: 0, 3: 0, 4: 0, 5: -5000}, 0, id="two of five"),
        pytest.param(5000, {2: 0}, 5000, id="no majority"),
        pytest.param(5000, {}, 5000, id="alone"),
    ],
)
def test_time_of_the_cluster(
    own_ahead_ms: int, peers: dict[int, int], cluster_ahead_ms: int
) -> None:
    """Goal: a node uses its own clock, unless most others agree on another time. How: one gossip
    of each node.
    """
    skews = ClockSkews(GossipOptions())
    for node, ahead_ms in peers.items():
        hear(skews, node, ahead_ms, 0.0, own_ahead_ms)
    assert skews.cluster_ms(NOON_MS + own_ahead_ms, 0.0) == NOON_MS + cluster_ahead_ms


def test_a_jump_has_no_effect() -> None:
    """Goal: no timer fires in the moment at which a clock jumps. How: the own clock jumps after
    the last gossip.
    """
    skews = ClockSkews(GossipOptions())
    for node in (2, 3):
        hear(skews, node, 0, 0.0)
    assert skews.cluster_ms(NOON_MS + 3_600_000 + 9000, 9.0) == NOON_MS + 9000


def test_former_members_have_no_say() -> None:
    """Goal: the clocks of removed nodes do not count. How: remove one of two that agree."""
    skews = ClockSkews(GossipOptions())
    for node in (2, 3):
        hear(skews, node, 5000, 0.0)
    assert skews.cluster_ms(NOON_MS, 0.0) == NOON_MS + 5000
    skews.keep_only([PlainNodeId(1), PlainNodeId(2)])
    hear(skews, PEER, 5000, 0.1)
    assert skews.cluster_ms(NOON_MS + 100, 0.1) == NOON_MS + 100


@pytest.mark.parametrize(
    ("own_ahead_ms", "heard", "others", "is_settled"),
    [
        (0, [], [], True),
        (0, [], [2, 3], False),
        (0, [2], [2, 3], True),
        (3_600_000, [2], [2, 3], False),
        (3_600_000, [2, 3], [2, 3], True),
        (3_600_000, [2], [2], True),
    ],
)
def test_when_a_starting_node_knows_the_time(
    own_ahead_ms: int, heard: list[int], others: list[int], is_settled: bool
) -> None:
    """Goal: a node waits only while another clock could correct its own. How: a table."""
    skews = ClockSkews(GossipOptions())
    for node in heard:
        hear(skews, node, 0, 1.0, own_ahead_ms)
    assert skews.is_settled(map(PlainNodeId, others)) is is_settled

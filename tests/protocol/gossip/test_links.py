"""The links of node 1, tick by tick."""

from __future__ import annotations

from collections.abc import Collection
from random import Random

import pytest

from restate_node.protocol.gossip.links import LinkMonitor, LinkThresholds
from restate_node.protocol.gossip.peer import PeerRecord
from restate_node.types.messages.gossip import BrokenLink, NodeLiveness
from tests.protocol.gossip.gossip_cluster import life

RULES = LinkThresholds(probe_after_s=5, broken_after_beats=20, silent_after_s=30, probation_s=50)


class View:
    """Each tick takes a second."""

    def __init__(self, *peers: int) -> None:
        self.peers = {node: PeerRecord(life(node), 0.0) for node in peers}
        for peer in self.peers.values():
            peer.state, peer.is_connected = NodeLiveness.ALIVE, True
        self.links = LinkMonitor(1, RULES, Random(1))
        self.at = 0
        self.relays = set(peers)
        """The peers through which a new connection opens."""

    def run(self, ticks: int, answering: Collection[int], beat_every: int = 1) -> list[int]:
        """Returns the probed peers."""
        probed = []
        for _ in range(ticks):
            self.at += 1
            for peer in self.peers.values():
                peer.beat += self.at % beat_every == 0
            probed += self.links.tick(self.at, self.peers, answering)
            for target, third in self.links.detour_probes.items():
                if third in self.relays and third in answering:
                    self.links.detour_opened(target, third)
        return probed


def test_only_links_without_answers_are_probed() -> None:
    """Goal: a link in use costs nothing. How: node 2 answers, node 3 is idle, node 4 dead."""
    view = View(2, 3, 4)
    view.peers[4].state = NodeLiveness.DEAD
    assert view.run(11, {2}) == [3, 3]
    assert view.links.broken == ()


def test_a_link_breaks_and_returns_after_its_probation() -> None:
    """Goal: a link that flaps keeps its detour. How: answers that come and go."""
    view, detour = View(2, 3), (BrokenLink(1, 3, through=2),)
    view.run(19, {2})
    assert view.links.broken == ()
    for ticks, answering in [(1, {2}), (40, {2, 3}), (40, {2}), (49, {2, 3})]:
        view.run(ticks, answering)
        assert (view.links.broken, view.links.out_of_reach) == (detour, set())
    view.run(1, {2, 3})
    assert view.links.broken == ()


def test_a_detour_counts_only_after_it_has_opened() -> None:
    """Goal: the direct connections stay while no new one opens. How: the relay fails at first."""
    view = View(2, 3)
    view.relays.clear()
    view.run(100, {2})
    assert (view.links.broken, view.links.out_of_reach) == ((BrokenLink(1, 3, None),), {3})
    view.relays = {2}
    view.run(6, {2})
    assert (view.links.broken, view.links.out_of_reach) == ((BrokenLink(1, 3, 2),), set())


def test_a_detour_without_a_connection_counts_as_none() -> None:
    """Goal: the link's ends learn that they conflict. How: the relay ends, and no new one opens."""
    view = View(2, 3)
    view.run(20, {2})
    view.relays.clear()
    view.peers[3].is_connected = False
    view.run(30, {2})
    assert view.links.broken == (BrokenLink(1, 3, 2),)
    view.run(1, {2})
    assert view.links.broken == (BrokenLink(1, 3, None),)


def test_each_third_node_is_tried() -> None:
    """Goal: one useless relay hides no other. How: only the last of four opens connections."""
    view = View(2, 3, 4, 5, 6)
    view.relays = {6}
    view.run(200, {2, 4, 5, 6})
    assert view.links.broken == (BrokenLink(1, 3, 6),)


def test_a_link_without_a_detour_has_no_probation() -> None:
    """Goal: a fault that has ended demotes nobody. How: one answer."""
    view = View(3)
    view.run(40, set())
    assert view.links.broken == (BrokenLink(1, 3, None),)
    view.run(1, {3})
    assert (view.links.broken, view.links.out_of_reach) == ((), set())


def test_a_slow_peer_has_more_time() -> None:
    """Goal: overload causes no detour. How: a peer that beats and answers ten times slower."""
    view = View(2, 3)
    view.run(190, {2}, beat_every=10)
    assert view.links.broken == ()


def test_a_dead_peer_has_no_broken_link() -> None:
    """Goal: the status shows one fault. How: the target of a detour dies."""
    view = View(2, 3)
    view.run(40, {2})
    view.peers[3].state = NodeLiveness.DEAD
    view.run(1, {2})
    assert (view.links.broken, view.links.out_of_reach) == ((), {3})


@pytest.mark.parametrize("trouble", ["dead", "stops", "silent", "cut from the target"])
def test_the_third_node_stays_until_it_is_of_no_use(trouble: str) -> None:
    """Goal: the route changes only for a reason. How: each reason, with a fourth node."""
    view = View(2, 3, 4)
    view.run(20, {2, 4})
    third = view.links.broken[0].through
    view.run(20, {2, 4})
    assert view.links.broken == (BrokenLink(1, 3, third),)
    states = {"dead": NodeLiveness.DEAD, "stops": NodeLiveness.FAILING_OVER}
    view.peers[third].state = states.get(trouble, NodeLiveness.ALIVE)
    if trouble == "cut from the target":
        view.peers[third].broken_links = (BrokenLink(third, 3, None),)
    (other,) = {2, 4} - {third}
    view.run(21, {other} if trouble == "silent" else {2, 4})
    assert BrokenLink(1, 3, other) in view.links.broken


def test_a_node_that_only_receives_reaches_no_peer() -> None:
    """Goal: gossip that arrives proves no link. How: beats rise, and no peer answers."""
    view = View(2, 3)
    view.run(32, set())
    assert view.links.broken == (BrokenLink(1, 2, None), BrokenLink(1, 3, None))
    assert view.links.out_of_reach == {2, 3}


@pytest.mark.parametrize(
    ("small", "large_every", "is_broken"),
    [
        pytest.param({2, 3}, 99, True, id="only small packets pass"),
        pytest.param({2, 3}, 11, False, id="large answers are late"),
        pytest.param({2}, 99, False, id="all answers are late"),
    ],
)
def test_a_link_must_carry_large_packets(small: set, large_every: int, is_broken: bool) -> None:
    """Goal: a wrong MTU gets a detour, and a slow link does not. How: 19 s of answers of node 3."""
    view, probed = View(2, 3), []
    for _ in range(19):
        view.run(1, small)
        probed += view.links.tick_large(
            view.at, view.peers, {2} if view.at % large_every else {2, 3}
        )
    assert view.links.broken == (BrokenLink(1, 3, through=2),) * is_broken
    assert probed == [2, 3] * 3

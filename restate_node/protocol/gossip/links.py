"""Finds the links from this node to its peers that are broken, and chooses a detour for each.

    N2 ──╳──▶ N3        N2 gets no answers of N3, but N1 passes on the rising beat of N3.
      ╲      ▲          So N3 lives, and the link is broken.
       ▶ N1 ╱           N1 answers and reports no broken link to N3, so N2 calls N3 through N1.

A link has a direction: it works if the peer answers on connections that this node has opened
directly. Every prompt answer counts, so only a link without other traffic is probed.

A link is broken after a number of ticks in which the peer's beat rose and no answer came. Each such
tick is a turn of the event loop on both nodes. So the limit grows with the slower one, and neither
a busy peer nor a dead one has a broken link. The link counts as broken until it has worked for the
time of probation, because each change of the route ends the connections and their pending calls.

A path with a wrong MTU passes small packets and drops large ones. So each link also gets a *large
probe* every few seconds. The link is broken if small answers keep coming, and no large one does.
Only time with small answers counts, and late answers count, too. So a slow or saturated link,
which delays both sizes, is not broken.

Times are *pause-aware* seconds (see `gossip.time`). Driven by `gossip.FailureDetector`.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Final

import msgspec

from restate_node.protocol.gossip.peer import PeerRecord
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.gossip import BrokenLink, NodeLiveness

LARGE_PROBE_INTERVAL_S: Final = 5.0
ONLY_SMALL_ANSWERS_S_MAX: Final = 12.0
"""A link that passes only small packets for this long is broken. The time covers the interval of
large probes, and five repetitions of a lost packet by TCP.
"""

Peers = Mapping[PlainNodeId, PeerRecord]


class LinkThresholds(msgspec.Struct, frozen=True):
    """The limits for a link without answers."""

    probe_after_s: float
    broken_after_beats: int
    silent_after_s: float
    """After this time a peer is out of reach, unless there is a detour to it."""
    probation_s: float


@dataclass(slots=True)
class _Link:
    answered_at: float
    probed_at: float = -inf
    large_probed_at: float = 0.0
    only_small_answers_s: float = 0.0
    """For how long the peer has given small answers since its last large one."""
    beat: int = 0
    unanswered_beats: int = 0
    broken_until: float = -inf
    through: PlainNodeId | None = None


class LinkMonitor:
    """The links from one node to all other nodes."""

    def __init__(self, me: PlainNodeId, rules: LinkThresholds, rng: Random) -> None:
        self._me = me
        self._rules = rules
        self._rng = rng
        self._links: dict[PlainNodeId, _Link] = {}
        self.broken: tuple[BrokenLink, ...] = ()
        self.out_of_reach: frozenset[PlainNodeId] = frozenset()
        """The peers that this node can call neither directly nor through a third node."""

    def tick(self, at: float, peers: Peers, answered: Container[PlainNodeId]) -> list[PlainNodeId]:
        """Judge all links by the answers since the last tick. Returns the peers to probe."""
        links = self._links = {node: self._links.get(node) or _Link(at) for node in peers}
        for node, link in links.items():
            self._judge(link, peers[node], at, has_answered=node in answered)
        for node, link in links.items():
            link.through = self._third_node(node, at, peers) if at < link.broken_until else None
        self.broken = tuple(
            BrokenLink(self._me, node, link.through)
            for node, link in links.items()
            if at < link.broken_until
        )
        self.out_of_reach = frozenset(
            node
            for node, link in links.items()
            if link.through is None and self._is_silent(link, at)
        )
        return self._take_probes(at, peers)

    def tick_large(
        self, at: float, peers: Peers, answered: Container[PlainNodeId]
    ) -> list[PlainNodeId]:
        """Judge all links by the large answers since the last tick. Returns the peers that get a
        large probe. Call it after `tick`.
        """
        due: list[PlainNodeId] = []
        for node, link in self._links.items():
            if node in answered or peers[node].state is NodeLiveness.DEAD:
                link.only_small_answers_s = 0.0
            elif link.only_small_answers_s > ONLY_SMALL_ANSWERS_S_MAX:
                self._mark_broken(link, at)
            if peers[node].state is not NodeLiveness.DEAD and (
                at - link.large_probed_at >= LARGE_PROBE_INTERVAL_S
            ):
                link.large_probed_at = at
                due.append(node)
        return due

    def _judge(self, link: _Link, peer: PeerRecord, at: float, *, has_answered: bool) -> None:
        if has_answered:
            link.only_small_answers_s += min(at - link.answered_at, 2 * self._rules.probe_after_s)
            link.answered_at, link.unanswered_beats = at, 0
        elif peer.state is NodeLiveness.DEAD:
            link.broken_until, link.unanswered_beats = -inf, 0
        elif (peer.state is NodeLiveness.ALIVE or peer.is_demoted) and peer.beat != link.beat:
            link.unanswered_beats += 1
        link.beat = peer.beat
        if link.unanswered_beats >= self._rules.broken_after_beats:
            self._mark_broken(link, at)

    def _mark_broken(self, link: _Link, at: float) -> None:
        link.broken_until = at + max(self._rules.probation_s, self._rules.probe_after_s)

    def _third_node(self, target: PlainNodeId, at: float, peers: Peers) -> PlainNodeId | None:
        """A peer that this node reaches and that reaches the target. The present one stays, unless
        it is about to stop.
        """
        able = [
            node
            for node, link in self._links.items()
            if at >= link.broken_until
            and not self._is_silent(link, at)
            and peers[node].state is not NodeLiveness.DEAD
            and all(broken.target != target for broken in peers[node].broken_links)
        ]
        best = [node for node in able if peers[node].state is NodeLiveness.ALIVE] or able
        if (present := self._links[target].through) in best:
            return present
        return self._rng.choice(best) if best else None

    def _is_silent(self, link: _Link, at: float) -> bool:
        drops_large = (
            at < link.broken_until and link.only_small_answers_s > ONLY_SMALL_ANSWERS_S_MAX
        )
        return drops_large or at - link.answered_at > self._rules.silent_after_s

    def _take_probes(self, at: float, peers: Peers) -> list[PlainNodeId]:
        due = [
            node
            for node, link in self._links.items()
            if peers[node].state is not NodeLiveness.DEAD
            and at - max(link.answered_at, link.probed_at) >= self._rules.probe_after_s
        ]
        for node in due:
            self._links[node].probed_at = at
        return due

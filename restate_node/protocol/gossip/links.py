"""Finds the links from this node to its peers that are broken, and chooses a detour for each.

    N2 ──╳──▶ N3        N2 gets no answers from N3, but N1 still relays new heartbeats of N3.
      ╲      ▲          So N3 lives, and the link is broken.
       ▶ N1 ╱           N1 answers and reports no broken link to N3, so N2 calls N3 through N1.

A link has a direction: it works if the peer answers on connections that this node has opened
directly. Every prompt answer counts, so only a link without other traffic is probed. Whether a new
connection would open does not count: that can fail on all links at once, while all of them work.

A link is broken after a number of ticks in which gossip brought a new heartbeat of the peer, but no
answer came. Each such tick is a turn of the event loop on both nodes. So the limit grows with the
slower node, and neither a busy peer nor a dead peer has a broken link.

Each change of the route ends the connections and their pending calls. So a detour is used only
after a connection has opened through it, and stays until the link has worked for the time of
probation. A link without a detour counts as broken only until its next answer.

A path with a wrong MTU passes small packets and drops large ones. So each link also gets a *large
probe* every few seconds. The link is broken if small answers keep coming, and no large one does.
Only time with small answers counts, and late answers count, too. So a slow or saturated link,
which delays both sizes, is not broken.

Times are *pause-aware* seconds (see `gossip.time`). Driven by `gossip.FailureDetector`.

The large probes, one every five seconds, cost 4 kB a second for each link.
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
EARLY_PART: Final = 0.75
"""At this part of its limits, a link looks for a detour, which is then ready when it breaks."""

Peers = Mapping[PlainNodeId, PeerRecord]


class LinkThresholds(msgspec.Struct, frozen=True):
    """The thresholds at which a link that gets no answers is probed, and counts as broken."""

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
    connected_at: float = 0.0
    """When the detour last had an open connection, or was chosen."""
    opened_through: PlainNodeId | None = None
    """The third node of a successful probe, until it becomes the detour."""
    detour_probed_at: float = -inf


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
        self.detour_probes: Mapping[PlainNodeId, PlainNodeId] = {}
        """The peers to try through a third node after this tick. See `detour_opened`."""

    def tick(self, at: float, peers: Peers, answered: Container[PlainNodeId]) -> list[PlainNodeId]:
        """Update all links from the answers since the last tick. Returns the peers to probe."""
        links = self._links = {node: self._links.get(node) or _Link(at) for node in peers}
        for node, link in links.items():
            self._judge(link, peers[node], at, has_answered=node in answered)
        self.detour_probes = {
            node: third for node in links if (third := self._route(node, at, peers)) is not None
        }
        self.broken = tuple(
            BrokenLink(self._me, node, link.through)
            for node, link in links.items()
            if link.through is not None or (at < link.broken_until and self._is_failing(link))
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
        """Update all links from the answers to full-size probes since the last tick.

        Returns the peers that are due for such a probe. Call it after `tick`.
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

    def detour_opened(self, target: PlainNodeId, through: PlainNodeId) -> None:
        """Record that one of the `detour_probes` has succeeded."""
        if (link := self._links.get(target)) is not None:
            link.opened_through = through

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

    def _is_failing(self, link: _Link, part: float = 1.0) -> bool:
        """Whether the link has reached the fraction `part` of a threshold for broken links."""
        lacks_small = link.unanswered_beats >= part * self._rules.broken_after_beats
        return lacks_small or link.only_small_answers_s > part * ONLY_SMALL_ANSWERS_S_MAX

    def _route(self, target: PlainNodeId, at: float, peers: Peers) -> PlainNodeId | None:
        """Choose the route to a peer. Returns a relay node to probe, if a new detour is needed.

        The present detour stays, unless it has no connection, or its relay node is about to stop.
        """
        link, is_broken = self._links[target], at < self._links[target].broken_until
        if not is_broken:
            link.through = None
        if link.through is None and not self._is_failing(link, EARLY_PART):
            link.opened_through = None
            return None
        able = self._third_nodes(target, at, peers)
        best = [node for node in able if peers[node].state is NodeLiveness.ALIVE] or able
        if peers[target].is_connected:
            link.connected_at = at
        if link.through not in able or at - link.connected_at > self._rules.silent_after_s:
            link.through = None
        if is_broken and link.through not in best and link.opened_through in best:
            link.through, link.opened_through, link.connected_at = link.opened_through, None, at
        is_found = link.through in best or link.opened_through in best
        if is_found or not best or at - link.detour_probed_at < self._rules.probe_after_s:
            return None
        link.detour_probed_at = at
        return self._rng.choice(best)

    def _third_nodes(self, target: PlainNodeId, at: float, peers: Peers) -> list[PlainNodeId]:
        """The peers that could relay to `target`: this node reaches them, and they reach it."""
        return [
            node
            for node, link in self._links.items()
            if node != target
            and at >= link.broken_until
            and not self._is_silent(link, at)
            and peers[node].state is not NodeLiveness.DEAD
            and all(broken.target != target for broken in peers[node].broken_links)
        ]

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

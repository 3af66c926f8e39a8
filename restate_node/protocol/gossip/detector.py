"""The failure detector: each node decides for itself, from gossip, which nodes are alive.

Every tick a node increments its own heartbeat counter, its *beat*, and sends the newest known beats
of all nodes to two random peers. A node whose beat has not risen for `failure_threshold` ticks is
dead. While the connection to it stays open, the limit is three times as long. Other nodes pass the
beats on. So two nodes that cannot reach each other still consider each other alive, and
`gossip.links` finds them a detour.

    tick ─────────────▶ SendGossip (two peers that are up, now and then one that is dead)
                        RequestGossip (peers not heard yet, or silent for half the threshold)
                        Probe (links without traffic), ProbeLarge, ProbeDetours, LinksChanged
    gossip received ──▶ merge beats (greater wins) ──▶ judge ──▶ StatesChanged
                        merge leaderships (higher epoch wins) ─▶ LeadersChanged
    ready, failing over, own leadership ──▶ SendGossip to all, at once

It doubts this node before it declares others dead:

  * it decides only after it has received a few gossips, or has had no contact for long;
  * a late tick means that this node did not run: `gossip.time` does not count that time, and
    reduces the silence before the gap to half the threshold. It does so once per threshold: a node
    that is always slow detects failures late, but it detects them;
  * a node that receives no gossip stops its beat: if it can send but not receive, it is of no use;
  * nothing depends on wall clocks: `clock_skew` compares them for operators only.

Invariants: the known beat of a generation never goes down; the own state depends on the own phase
and demotion only; a message carries at most one beat per node and a bounded number of leaderships.

Sans-io: the driver is `cluster.membership`, which passes monotonic time in seconds as `now`.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping
from random import Random
from typing import Final

from msgspec.structs import replace

from restate_node.protocol.gossip.effects import (
    Effect,
    LeadersChanged,
    LinksChanged,
    Probe,
    ProbeDetours,
    ProbeLarge,
    RequestGossip,
    SendGossip,
    StatesChanged,
)
from restate_node.protocol.gossip.leaders import LeaderTable
from restate_node.protocol.gossip.links import LinkMonitor, LinkThresholds
from restate_node.protocol.gossip.peer import DetectorTimeouts, PeerRecord
from restate_node.protocol.gossip.time import PauseAwareClock
from restate_node.types.ids import GenerationalNodeId, PartitionId, PlainNodeId
from restate_node.types.messages.gossip import (
    DiskReport,
    Gossip,
    Heartbeat,
    Leadership,
    LifecyclePhase,
    NodeLiveness,
)
from restate_node.types.options.gossip import GossipOptions

ASK_EVERY_TICKS: Final = 5
"""A peer that has not been heard is asked this often, until it is heard or dead."""
ASK_DOUBTED_EVERY_TICKS: Final = 2
"""A peer that has been silent for half of the threshold is asked this often before it is declared
dead. It answers on the connection of the request, so the state of its own one does not matter.
"""
ASKED_PEERS_MAX: Final = 8
"""Peers asked per tick. The others are asked later."""
URGENT_PEERS_MAX: Final = 32
"""Urgent news goes to this many peers at once. The others get it through gossip."""


class FailureDetector:
    """One node's view of all nodes. Every event returns what to do now."""

    def __init__(
        self,
        me: GenerationalNodeId,
        instance_ts: int,
        options: GossipOptions,
        rng: Random,
        now: float,
    ) -> None:
        self._me = Heartbeat(me, instance_ts, 1, LifecyclePhase.STARTING)
        self._options = options
        self._rng = rng
        self._tick_s = options.tick_interval_ms / 1000
        self._rules = DetectorTimeouts(
            dead_after_s=options.failure_threshold * self._tick_s,
            probation_s=options.suspect_interval_ms / 1000,
        )
        self._lonely_s = max(options.loneliness_threshold, options.failure_threshold) * self._tick_s
        link_rules = LinkThresholds(
            probe_after_s=self._rules.dead_after_s / 2,
            broken_after_beats=2 * options.failure_threshold,
            silent_after_s=self._lonely_s,
            probation_s=self._rules.probation_s,
        )
        self._links = LinkMonitor(me.id, link_rules, rng)
        self._known_links = LinksChanged()
        self._time = PauseAwareClock(self._tick_s, now)
        self._peers: dict[PlainNodeId, PeerRecord] = {}
        self._leaders = LeaderTable()
        self._full_since: dict[PlainNodeId, float] = {}
        self.disk: DiskReport | None = None
        """What this node reports of its disk. The driver sets it."""
        self.needs_trim = False
        """This node's log store will soon fill its disk. The driver sets it."""
        self._ticks = 0
        self._received = 0
        self._received_at = 0.0
        self._forgiven_at = -self._rules.dead_after_s

    # ------------------------------------------------------------ what is known

    @property
    def phase(self) -> LifecyclePhase:
        return self._me.phase

    def is_lonely(self, now: float) -> bool:
        """Whether this node has peers, but has heard from none of them for a long time.

        This never becomes true before a peer counts as dead.
        """
        return bool(self._peers) and self._time.at(now) - self._received_at > self._lonely_s

    def states(self) -> dict[PlainNodeId, NodeLiveness]:
        """The state of every node, this node included."""
        states = {node: peer.state for node, peer in self._peers.items()}
        states[self._me.node.id] = _own_state(self._me)
        return states

    def leaders(self) -> Mapping[PartitionId, Leadership]:
        """Every leadership that is known."""
        return self._leaders.snapshot()

    def silent_s(self, node: PlainNodeId, now: float) -> float | None:
        """Seconds since this node last heard of `node`; None if it never has."""
        if node == self._me.node.id:
            return 0.0
        peer = self._peers.get(node)
        return None if peer is None or peer.seen_at is None else max(0.0, now - peer.seen_at)

    @property
    def knows_full_disks(self) -> bool:
        return bool(self._full_since)

    def full_disks(self, now: float) -> dict[PlainNodeId, float]:
        """The nodes whose disk is full, this node included, and for how many seconds."""
        return {node: now - since for node, since in self._full_since.items()}

    def any_needs_trim(self) -> bool:
        """Whether the log store of a living node will soon fill its disk."""
        living = (peer for peer in self._peers.values() if peer.state is NodeLiveness.ALIVE)
        return self.needs_trim or any(peer.needs_trim for peer in living)

    def disk_reports(self) -> dict[PlainNodeId, DiskReport]:
        """The reports of the living peers, and that of this node."""
        living = (peer for peer in self._peers.values() if peer.state is NodeLiveness.ALIVE)
        reports = {peer.node.id: peer.disk for peer in living} | {self._me.node.id: self.disk}
        return {node: report for node, report in reports.items() if report is not None}

    # ------------------------------------------------------------ events

    def nodes_changed(
        self, nodes: Iterable[GenerationalNodeId], now: float, unix_ms: int
    ) -> list[Effect]:
        """Use the nodes of the nodes configuration: ask new ones, and forget former ones."""
        at = self._time.at(now)
        before = self._peers
        self._peers = {}
        for entry in nodes:
            if entry.id == self._me.node.id:
                continue
            record = before.get(entry.id) or PeerRecord(entry, at)
            record.node_changed(entry, at)
            self._peers[entry.id] = record
        for node in self._full_since.keys() - {*self._peers, self._me.node.id}:
            del self._full_since[node]
        unknown = [node for node in self._peers if node not in before][:ASKED_PEERS_MAX]
        asked = [RequestGossip(unknown, self._gossip(now, unix_ms, ()))] if unknown else []
        return [self._states_changed(), *asked]

    def received(self, gossip: Gossip, now: float) -> list[Effect]:
        """Merge the gossip of a peer. Gossip of unknown nodes and of former processes is
        dropped.
        """
        sender = self._peers.get(gossip.sender.node.id)
        if sender is None or _is_older_life(gossip.sender, sender):
            return []
        at = self._time.at(now)
        self._received += 1
        self._received_at = at
        sender.hear(gossip.sender, at, now, direct=not gossip.lonely)
        self._note_disk(gossip.sender.node.id, gossip.disk_is_full, now)
        sender.disk, sender.needs_trim = gossip.disk, gossip.needs_trim
        touched = [sender]
        for beat in gossip.nodes:
            peer = self._peers.get(beat.node.id)
            if peer is not None:
                peer.hear(beat, at, now, direct=False)
                touched.append(peer)
        effects = self._judge(touched, now)
        if gossip.leaderships and self._leaders.merge(gossip.leaderships):
            effects.append(LeadersChanged(self._leaders.snapshot()))
        return effects

    def own_disk(self, is_full: bool, now: float) -> None:
        """Set the state of the disk that this node reports from now on."""
        self._note_disk(self._me.node.id, is_full, now)

    def tick(
        self, now: float, unix_ms: int, is_connected: Callable[[PlainNodeId], bool]
    ) -> list[Effect]:
        """Process a tick. More time may have passed if this node was stalled."""
        for node, peer in self._peers.items():
            peer.is_connected = is_connected(node)
        if self._time.step(now):
            self._forgive(now)
        self._ticks += 1
        self._beat(now)
        effects = self._judge(self._peers.values(), now)
        if not self._peers:
            return effects
        gossip = self._gossip(now, unix_ms, self._leaderships_of_tick())
        receivers = self._peers_to_tell()
        if receivers:
            effects.append(SendGossip(receivers, gossip))
        asked = self._peers_to_ask(self._time.at(now))
        if asked:
            effects.append(RequestGossip(asked, gossip))
        return effects

    def judge_links(self, answered: Container[PlainNodeId], now: float) -> list[Effect]:
        """Update the link states, given the peers that answered directly since the last tick."""
        probed = self._links.tick(self._time.at(now), self._peers, answered)
        effects: list[Effect] = [Probe(probed)] if probed else []
        if self._links.detour_probes:
            effects.append(ProbeDetours(self._links.detour_probes))
        theirs = [link for node in self._peers_up() for link in self._peers[node].broken_links]
        links = LinksChanged((*self._links.broken, *theirs), self._links.out_of_reach)
        if links != self._known_links:
            self._known_links = links
            effects.append(links)
        return effects

    def judge_large_probes(self, answered: Container[PlainNodeId], now: float) -> list[Effect]:
        """Update the state of the links, given the peers that have answered a full-size probe.

        Call it after `judge_links`.
        """
        probed = self._links.tick_large(self._time.at(now), self._peers, answered)
        return [ProbeLarge(probed)] if probed else []

    def detour_opened(self, target: PlainNodeId, through: PlainNodeId) -> None:
        """Record that a connection has opened through a third node. The next tick may use it."""
        self._links.detour_opened(target, through)

    def set_demoted(self, is_demoted: bool) -> list[Effect]:
        """Demote this node, or restore it. Its next heartbeat tells the other nodes."""
        if is_demoted == self._me.is_demoted:
            return []
        self._me = replace(self._me, is_demoted=is_demoted)
        return [self._states_changed()]

    def enter(self, phase: LifecyclePhase, now: float, unix_ms: int) -> list[Effect]:
        """Move this node to a later lifecycle phase, such as ready or about to leave.

        An earlier phase is ignored.
        """
        if phase <= self._me.phase:
            return []
        self._me = replace(self._me, phase=phase)
        self._beat(now)
        return [self._states_changed(), *self.flush(now, unix_ms)]

    def announce(self, leadership: Leadership) -> list[Effect]:
        """Record a new leader that this node has observed itself. Call `flush` soon."""
        if not self._leaders.merge([leadership]):
            return []
        return [LeadersChanged(self._leaders.snapshot())]

    def withdraw(self, partition: PartitionId) -> list[Effect]:
        """Record that this node no longer leads the partition. Call `flush` soon."""
        known = self._leaders.of(partition)
        if known is None or known.node != self._me.node:
            return []
        return self.announce(Leadership(partition, known.epoch, known.node, has_ended=True))

    def flush(self, now: float, unix_ms: int) -> list[Effect]:
        """Send news to all living peers now, without waiting for the tick."""
        up = self._peers_up()
        if len(up) > URGENT_PEERS_MAX:
            up = self._rng.sample(up, URGENT_PEERS_MAX)
        return [SendGossip(up, self._gossip(now, unix_ms, self._leaders.take_news()))] if up else []

    def answer(self, now: float, unix_ms: int) -> Gossip:
        """The answer to a peer that asks."""
        return self._gossip(now, unix_ms, self._leaders.take_stretch())

    # ------------------------------------------------------------ judging

    def _judge(self, peers: Iterable[PeerRecord], now: float) -> list[Effect]:
        at = self._time.at(now)
        enough = self._received >= self._options.stability_threshold
        may_accuse = enough or self.is_lonely(now)
        changed = False
        for peer in peers:
            changed |= peer.judge(at, self._rules, may_accuse=may_accuse)
        return [self._states_changed()] if changed else []

    def _note_disk(self, node: PlainNodeId, is_full: bool, now: float) -> None:
        if is_full:
            self._full_since.setdefault(node, now)
        else:
            self._full_since.pop(node, None)

    def _forgive(self, now: float) -> None:
        at = self._time.at(now)
        if at - self._forgiven_at < self._rules.dead_after_s:
            return
        self._forgiven_at = at
        not_before = at - self._rules.dead_after_s / 2
        for peer in self._peers.values():
            peer.forgive(not_before)

    def _states_changed(self) -> StatesChanged:
        alive = [peer.node for peer in self._peers.values() if peer.state is NodeLiveness.ALIVE]
        if _own_state(self._me) is NodeLiveness.ALIVE:
            alive.append(self._me.node)
        living = (self._me, *(self._peers[node] for node in self._peers_up()))
        demoted = frozenset(one.node.id for one in living if one.is_demoted)
        return StatesChanged(self.states(), frozenset(alive), demoted)

    # ------------------------------------------------------------ telling

    def _beat(self, now: float) -> None:
        if not self.is_lonely(now):
            self._me = replace(self._me, beat=self._me.beat + 1, broken_links=self._links.broken)

    def _gossip(self, now: float, unix_ms: int, leaderships: tuple[Leadership, ...]) -> Gossip:
        beats = tuple(peer.as_beat() for peer in self._peers.values() if peer.beat)
        is_full = self._me.node.id in self._full_since
        return Gossip(
            self._me,
            unix_ms,
            self.is_lonely(now),
            beats,
            leaderships,
            is_full,
            self.disk,
            self.needs_trim,
        )

    def _leaderships_of_tick(self) -> tuple[Leadership, ...]:
        news = self._leaders.take_news()
        if self._ticks % self._options.extras_exchange_frequency:
            return news
        in_news = {leadership.partition for leadership in news}
        stretch = self._leaders.take_stretch()
        return news + tuple(entry for entry in stretch if entry.partition not in in_news)

    def _peers_up(self) -> list[PlainNodeId]:
        return [node for node, peer in self._peers.items() if peer.state is not NodeLiveness.DEAD]

    def _peers_to_tell(self) -> list[PlainNodeId]:
        up = self._peers_up()
        receivers = self._rng.sample(up, min(self._options.peers_per_tick, len(up)))
        if len(up) < len(self._peers):
            # So a network split ends, and a node with an empty disk hears of its cluster in time.
            dead = [node for node, peer in self._peers.items() if peer.state is NodeLiveness.DEAD]
            receivers.append(self._rng.choice(dead))
        return receivers

    def _peers_to_ask(self, at: float) -> list[PlainNodeId]:
        doubted_after_s = self._rules.dead_after_s / 2
        due: list[PlainNodeId] = []
        for node, peer in self._peers.items():
            is_doubted = not peer.is_heard or at - peer.silent_since > doubted_after_s
            if peer.state is NodeLiveness.DEAD or not is_doubted:
                continue
            pause_ticks = ASK_DOUBTED_EVERY_TICKS if peer.is_heard else ASK_EVERY_TICKS
            if (node + self._ticks) % pause_ticks == 0:
                due.append(node)
        return due[:ASKED_PEERS_MAX]


def _own_state(me: Heartbeat) -> NodeLiveness:
    if me.is_demoted:
        return NodeLiveness.FAILING_OVER
    match me.phase:
        case LifecyclePhase.STARTING:
            return NodeLiveness.SUSPECT
        case LifecyclePhase.READY:
            return NodeLiveness.ALIVE
        case LifecyclePhase.FAILING_OVER:
            return NodeLiveness.FAILING_OVER


def _is_older_life(heard: Heartbeat, known: PeerRecord) -> bool:
    return (heard.node.generation, heard.instance_ts) < (known.node.generation, known.instance_ts)

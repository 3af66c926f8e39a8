"""The state of one peer, as this node sees it.

        (node appears)
              │
              ▼         heard, ready            silent too long
           SUSPECT ───────────────────▶ ALIVE ──────────────────▶ DEAD
            ▲   │ silent too long         │ says goodbye           │ heard again (same life)
            │   └────────────▶ DEAD       ▼                        ▼
            │                       FAILING_OVER           SUSPECT, on probation ──▶ ALIVE
            └── a new life of the node starts here again, from any state

A demoted node (`gossip.demotion`) also counts as failing over, for as long as its beats say so.

*Heard* means that the peer's *beat*, its heartbeat counter, has increased. A message from the node
itself proves that it lives. A relayed beat proves it only if it is higher than one that was
received before: the first relayed beat that a new node gets may be of a node that died long ago.

A busy node must not count as dead. When a process ends, its machine closes the connections. So a
silent node whose connection stays open is probably busy, and its limit is three times as long. If
the node returns after a shorter silence, it counts as alive at once, because it still does its
work.

Probation keeps an unstable node from taking work each time it returns. It applies to generations
that this observer has long considered dead. A restarted node is a new generation, and a new
observer has no history of any node. In both cases, a ready node counts as alive at once.

Times here are *pause-aware* seconds (see `gossip.time`). Driven by `gossip.FailureDetector`.
"""

from __future__ import annotations

from typing import Final

import msgspec

from restate_node.types.ids import GenerationalNodeId
from restate_node.types.messages.gossip import (
    BrokenLink,
    DiskReport,
    Heartbeat,
    LifecyclePhase,
    NodeLiveness,
)

BUSY_FACTOR: Final = 3
"""A node whose connection is open may be silent for this many times the usual limit."""


class DetectorTimeouts(msgspec.Struct, frozen=True):
    """The timeouts for changes of state, in seconds."""

    dead_after_s: float
    probation_s: float
    """How long a node stays suspect after its return, and at most while it starts."""

    @property
    def busy_until_s(self) -> float:
        """The longer timeout for the silence of a node that still has an open connection."""
        return self.dead_after_s * BUSY_FACTOR


class PeerRecord:
    """Everything known of one other node."""

    __slots__ = (
        "_known_since",
        "_pause_s",
        "_probation_until",
        "_relapsed",
        "beat",
        "broken_links",
        "disk",
        "heard_at",
        "instance_ts",
        "is_connected",
        "is_demoted",
        "needs_trim",
        "node",
        "phase",
        "seen_at",
        "state",
    )

    def __init__(self, node: GenerationalNodeId, at: float) -> None:
        self.seen_at: float | None = None
        """Monotonic time at which any generation was last heard, for operators."""
        self.is_connected = False
        """Whether this node has an open connection to the peer."""
        self._begin(node, 0, at)

    def _begin(self, node: GenerationalNodeId, instance_ts: int, at: float) -> None:
        self.node = node
        self.instance_ts = instance_ts
        self.beat = 0
        self.broken_links: tuple[BrokenLink, ...] = ()
        self.is_demoted = False
        self.disk: DiskReport | None = None
        self.needs_trim = False
        self.phase = LifecyclePhase.STARTING
        self.state = NodeLiveness.SUSPECT
        self.heard_at: float | None = None
        self._known_since = at
        self._relapsed = False
        self._pause_s = 0.0
        self._probation_until: float | None = None

    @property
    def is_heard(self) -> bool:
        """Whether this generation of the node has been heard."""
        return self.heard_at is not None

    @property
    def silent_since(self) -> float:
        """When this generation was last heard, or when this node began to wait for it."""
        return self._known_since if self.heard_at is None else self.heard_at

    def node_changed(self, node: GenerationalNodeId, at: float) -> None:
        """Adopt the generation from the nodes configuration, unless a newer one is known."""
        if node.generation > self.node.generation:
            self._begin(node, 0, at)

    def hear(self, heard: Heartbeat, at: float, now: float, *, direct: bool) -> None:
        """Merge a heartbeat of this peer.

        `direct` means that it came from the peer itself, and so proves that the peer is alive.
        """
        life = (heard.node.generation, heard.instance_ts)
        known = (self.node.generation, self.instance_ts)
        if life < known:
            return
        if life > known:
            self._begin(heard.node, heard.instance_ts, at)
        risen = heard.beat > self.beat and self.beat > 0
        if risen or (direct and not self.is_heard):
            if self.heard_at is None:
                self._known_since = at
            else:
                self._pause_s = at - self.heard_at
            self.heard_at = at
            self.seen_at = now
        if heard.beat > self.beat:
            self.beat, self.broken_links = heard.beat, heard.broken_links
            self.is_demoted = heard.is_demoted
        self.phase = max(self.phase, heard.phase)

    def forgive(self, not_before: float) -> None:
        """Ignore the peer's silence before `not_before`, because this node itself was stalled.

        A dead peer stays dead.
        """
        if self.state is NodeLiveness.DEAD:
            return
        self._known_since = max(self._known_since, not_before)
        if self.heard_at is not None:
            self.heard_at = max(self.heard_at, not_before)

    def judge(self, at: float, rules: DetectorTimeouts, *, may_accuse: bool) -> bool:
        """Decide the state of the peer. Returns whether it changed."""
        before = self.state
        if at - self.silent_since <= self._timeout_s(rules):
            self.state = self._audible(at, rules)
        elif may_accuse:
            self.state = NodeLiveness.DEAD
            self._relapsed = self._relapsed or self.is_heard
            self._probation_until = None
        return self.state is not before

    def _timeout_s(self, rules: DetectorTimeouts) -> float:
        return rules.busy_until_s if self.is_connected else rules.dead_after_s

    def _audible(self, at: float, rules: DetectorTimeouts) -> NodeLiveness:
        if not self.is_heard:
            return NodeLiveness.SUSPECT
        if self.state is NodeLiveness.DEAD and self._pause_s < rules.busy_until_s:
            self._relapsed = False
        if self.phase is LifecyclePhase.FAILING_OVER or self.is_demoted:
            return NodeLiveness.FAILING_OVER
        if self._relapsed and not self._passed_probation(at, rules):
            return NodeLiveness.SUSPECT
        if self.phase is LifecyclePhase.STARTING and at < self._known_since + rules.probation_s:
            return NodeLiveness.SUSPECT
        return NodeLiveness.ALIVE

    def _passed_probation(self, at: float, rules: DetectorTimeouts) -> bool:
        if self._probation_until is None:
            self._probation_until = at + rules.probation_s
        if at < self._probation_until:
            return False
        self._relapsed, self._probation_until = False, None
        return True

    def as_beat(self) -> Heartbeat:
        """The latest known heartbeat of this peer, to pass on to other nodes."""
        return Heartbeat(
            self.node, self.instance_ts, self.beat, self.phase, self.broken_links, self.is_demoted
        )

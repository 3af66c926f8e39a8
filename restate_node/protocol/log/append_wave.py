"""Stores one group of record batches on a write quorum of log servers, in waves.

The first wave sends the group to all suitable log servers at once, and the fastest write quorum
decides. The next waves avoid log servers that did not answer in time. If the nodeset can no longer
form a write quorum, the loglet ends, so that callers do not wait indefinitely.

    start ──> wave 1: Store to N1 N2 N3                        replication 2 of {N1 N2 N3}
                N1 OK            committed {N1}
                N2 no answer     graylist  {N2}
                N3 out of bounds           (healthy: it only lacks the group before this one)
              wave over ──> NextWaveAfter(back-off)
    next  ──> wave 2: Store to N3
                N3 OK            committed {N1 N3} = write quorum ──> Committed

Each log server has one of four states per group. Only answers from waiting ones can change the
result:

               Store sent          OK
      idle ───────────────> waiting ───> committed     final: the group is durable there
        ^                   |     |
        └── failed, refused ┘     └────> sealed        final, for all groups

A group ends in exactly one of three ways:

    Committed          a write quorum has stored it.
    SealedByMajority   an f-majority is sealed, and the others cannot complete a write quorum. The
                       group may nevertheless survive: repair decides.
    NodesetFailed      all writable log servers, including the graylisted ones, are too few for a
                       write quorum. The loglet needs another nodeset.

A wave ends early if the missing answers cannot complete a write quorum: waiting for the timeout
would change nothing. Answers to earlier waves count. Once the group is committed, later answers are
ignored.

The `Graylist` belongs to the sequencer, and its groups share it. So a slow log server costs one
timeout, not one per group. A log server leaves the graylist after a while, or when it answers. It
is also used if there is no write quorum without it.

The local sequencer of `bifrost` drives this module. It sends the messages, each with a timeout
(longer for large groups), runs the pause, and calls `Sequencer.committed` or `Sequencer.seal` at
the end.
"""

from __future__ import annotations

from collections.abc import Set
from enum import Enum
from random import Random
from typing import TypeAlias

import msgspec

from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.protocol.log.spread import NoSpread, SpreadChoice, choose_spread, shuffled
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.log import Status


class SendStore(msgspec.Struct, frozen=True):
    """Send the group to this node."""

    node: PlainNodeId


class Committed(msgspec.Struct, frozen=True):
    """The group of batches is durable on a write quorum."""


class SealedByMajority(msgspec.Struct, frozen=True):
    """The loglet is sealed. Repair decides whether this group is part of it."""


class NextWaveAfter(msgspec.Struct, frozen=True):
    """Call `next_wave` after this pause. Answers that arrive earlier still count."""

    milliseconds: int


class NodesetFailed(msgspec.Struct, frozen=True):
    """This nodeset cannot store the group. `reason` is for the operator."""

    reason: str


WaveEffect: TypeAlias = SendStore | Committed | SealedByMajority | NextWaveAfter | NodesetFailed

DEAD_WAVES_MAX = 3
"""After this many waves, log servers that the failure detector considers dead no longer count. If
the rest is too few, the loglet ends.

If the replication is as large as the nodeset, one dead log server stops all appends. An f-majority
that can seal the loglet still exists, so the log can move to another nodeset.
"""

_SEALED = frozenset((Status.SEALED, Status.SEALING))
_TRANSIENT = frozenset((Status.OUT_OF_BOUNDS, Status.DROPPED))
"""Refusals by a healthy log server: the next wave sends the group again."""


class Graylist:
    """Log servers that a sequencer avoids: temporarily, or permanently if they are sealed."""

    __slots__ = ("_forgiven_at_ms", "_penalty_ms", "dead", "sealed")

    def __init__(self, penalty_ms: int) -> None:
        self._penalty_ms = penalty_ms
        self._forgiven_at_ms: dict[PlainNodeId, int] = {}
        self.dead: frozenset[PlainNodeId] = frozenset()
        """Log servers that the failure detector considers dead. Set by the driver."""
        self.sealed: set[PlainNodeId] = set()

    @property
    def is_empty(self) -> bool:
        return not (self._forgiven_at_ms or self.dead or self.sealed)

    def punish(self, node: PlainNodeId, now_ms: int) -> None:
        """Avoid the log server for one penalty period."""
        self._forgiven_at_ms[node] = now_ms + self._penalty_ms

    def forgive(self, node: PlainNodeId) -> None:
        """Stop avoiding a log server, because it has answered."""
        if self._forgiven_at_ms:
            self._forgiven_at_ms.pop(node, None)

    def avoided(self, now_ms: int) -> Set[PlainNodeId]:
        """Log servers to avoid if there is a write quorum without them."""
        if not self._forgiven_at_ms:
            return self.dead
        punished = {node for node, until in self._forgiven_at_ms.items() if until > now_ms}
        return punished | self.dead


class WavePhase(Enum):
    """The phase of an `AppendWave`, which stores one group of batches on the log servers."""

    NEW = "new"
    WAITING = "waiting"
    """Waiting for answers."""
    BACKING_OFF = "backing off"
    """Pausing before the next wave."""
    ENDED = "ended"


class AppendWave:
    """The state machine that stores one group of batches on a write quorum of log servers.

    Each round of store requests is a *wave*. Each method takes an event, and returns effects.
    """

    __slots__ = (
        "_back_off_ms",
        "_graylist",
        "_quorum",
        "_random",
        "committed",
        "phase",
        "waiting",
        "waves",
    )

    def __init__(
        self,
        quorum: NodesetChecker,
        random: Random,
        graylist: Graylist,
        back_off_ms: int,
    ) -> None:
        """A new group. `back_off_ms` is the pause between waves."""
        self._quorum = quorum
        self._random = random
        self._graylist = graylist
        self._back_off_ms = back_off_ms
        self.waiting: set[PlainNodeId] = set()
        """The log servers that got the group, and have not answered."""
        self.committed: set[PlainNodeId] = set()
        """The log servers on which the group is durable, from all waves."""
        self.phase = WavePhase.NEW
        self.waves = 0

    def judge_by(self, quorum: NodesetChecker) -> None:
        """Use the quorums of this nodes configuration from now on.

        Before each wave, the caller MUST pass the latest configuration. Otherwise a log server that
        was removed may be alive and refuse every store, which looks like a temporary refusal.
        """
        self._quorum = quorum

    def next_wave(self, now_ms: int) -> list[WaveEffect]:
        """Start the first wave, or the next one after its pause."""
        if self.phase is WavePhase.ENDED:
            return []
        nodes = self._quorum.flood
        if self.waves or not nodes or not self._graylist.is_empty:
            choice = self._choose(now_ms)
            if isinstance(choice, NoSpread):
                return self._give_up(choice.reason)
            nodes = choice.nodes
        elif len(nodes) > 1:
            nodes = shuffled(nodes, self._random)
        self.phase = WavePhase.WAITING
        self.waves += 1
        self.waiting.update(nodes)
        return list(map(SendStore, nodes))

    def replied(self, node: PlainNodeId, status: Status, now_ms: int) -> list[WaveEffect]:
        """Process an answer to any wave."""
        if self.phase is WavePhase.ENDED:
            return []
        if status is Status.OK:
            return self._stored(node)
        if status in _SEALED:
            # A seal is permanent. Retrying there would keep the group from ever ending.
            self._graylist.sealed.add(node)
        elif status not in _TRANSIENT:
            self._graylist.punish(node, now_ms)
        self.waiting.discard(node)
        return self._judge()

    def failed(self, node: PlainNodeId, now_ms: int) -> list[WaveEffect]:
        """Record a request that failed or timed out. The log server may have stored the group."""
        if self.phase is WavePhase.ENDED:
            return []
        self._graylist.punish(node, now_ms)
        self.waiting.discard(node)
        return self._judge()

    def _stored(self, node: PlainNodeId) -> list[WaveEffect]:
        self.waiting.discard(node)
        self._graylist.forgive(node)
        self.committed.add(node)
        if self._quorum.write_quorum(self.committed):
            self.phase = WavePhase.ENDED
            return [Committed()]
        return self._judge()

    def _judge(self) -> list[WaveEffect]:
        """Continue to wait while the missing answers can complete a write quorum. Otherwise end the
        wave.
        """
        if self.phase is WavePhase.BACKING_OFF and not self._is_sealed():
            # The next wave is already scheduled. Each late answer would schedule another.
            return []
        if self._quorum.write_quorum(self.committed | self.waiting):
            # This comes before the seal: a group that is given up here would be appended twice.
            return []
        if self._is_sealed():
            return self._end(SealedByMajority())
        self.phase = WavePhase.BACKING_OFF
        return [NextWaveAfter(self._back_off_ms)]

    def _choose(self, now_ms: int) -> SpreadChoice:
        """Choose the log servers for the next wave of store requests.

        A log server with an unanswered request counts as if it had stored the group.
        """
        unusable: Set[PlainNodeId] = self._graylist.sealed
        if self.waves >= DEAD_WAVES_MAX:
            # Otherwise a group that needs a dead log server would retry until that returns.
            unusable = unusable | self._graylist.dead
        return choose_spread(
            self._quorum,
            self._random,
            self._graylist.avoided(now_ms),
            unusable,
            self.committed | self.waiting,
        )

    def _is_sealed(self) -> bool:
        return self._quorum.f_majority(self._graylist.sealed).passed

    def _give_up(self, reason: str) -> list[WaveEffect]:
        return self._end(SealedByMajority() if self._is_sealed() else NodesetFailed(reason))

    def _end(self, effect: WaveEffect) -> list[WaveEffect]:
        self.phase = WavePhase.ENDED
        self.waiting.clear()
        return [effect]

"""Elects the leader of a partition: a node claims an epoch in the metadata store, then wins it in
the log.

               campaign          claimed          own announcement read       started
    FOLLOWER ──────────▶ CLAIMING ──────▶ CANDIDATE ──────────▶ BECOMING_LEADER ──────▶ LEADER
        ▲                   │                 │                       │                   │
        └───────────────────┴─────────────────┴───────────────────────┴───────────────────┘
          claim failed or late      a higher epoch was read, the processor stops, the log closed

A candidate claims an epoch by a read-modify-write of the partition's epoch metadata, so each epoch
belongs to one generation of one node. That alone decides nothing: the candidate then announces
itself in the partition's log, as record 0 of its epoch. The order of the announcements in the log
is the order of the leaders, on all replicas. A processor that reads an epoch higher than its own
has lost, whatever the metadata store says. Until a leader reads the announcement of its successor,
two nodes may consider themselves leader. `dedup` drops what the older one writes in that time
(invariant P2). An epoch below the highest one read cannot win, so it is not announced.

Driven by the `LeaderElector` of a partition processor (`roles.worker.leader.election`).
"""

from __future__ import annotations

from collections import deque
from enum import Enum
from typing import Final

import msgspec

from restate_node.types.ids import GenerationalNodeId, LeaderEpoch
from restate_node.types.partitions import NO_EPOCH
from restate_node.types.producers import SelfProposal

HISTORY_EVENTS_MAX: Final = 16


class RunState(Enum):
    """The state of a partition processor in the elections."""

    FOLLOWER = "follower"
    CLAIMING = "claiming"
    """Requesting an epoch from the metadata store."""
    CANDIDATE = "candidate"
    """The node owns an epoch, and has announced itself in the log."""
    BECOMING_LEADER = "becoming-leader"
    """The node has won, and is starting the leader's tasks."""
    LEADER = "leader"


class ElectionEvent(Enum):
    """The events of an election."""

    CAMPAIGN = "campaign"
    CLAIMED = "claimed"
    WON = "won"
    STARTED = "started"
    STEP_DOWN = "step down"


TRANSITIONS: Final[dict[tuple[RunState, ElectionEvent], RunState]] = {
    (RunState.FOLLOWER, ElectionEvent.CAMPAIGN): RunState.CLAIMING,
    (RunState.CLAIMING, ElectionEvent.CLAIMED): RunState.CANDIDATE,
    (RunState.CANDIDATE, ElectionEvent.WON): RunState.BECOMING_LEADER,
    (RunState.BECOMING_LEADER, ElectionEvent.STARTED): RunState.LEADER,
    **{(state, ElectionEvent.STEP_DOWN): RunState.FOLLOWER for state in RunState},
}


class IllegalTransition(AssertionError):
    """The event is not allowed in this state. The message lists the latest events."""


class ElectionOutcome(Enum):
    """What a leader's announcement in the log means for this partition processor."""

    FOLLOW = "follow"
    """Another node leads, and this one did not."""
    WON = "won"
    LOST = "lost"
    """This node was leader or candidate, and another node has replaced it."""


class PartitionLeader(msgspec.Struct, frozen=True):
    """The leader of a partition and its epoch."""

    node: GenerationalNodeId
    epoch: LeaderEpoch


class Leadership:
    """The state of one processor in the elections of its partition."""

    __slots__ = ("_epoch", "_history", "_me", "_next_sequence", "observed", "state")

    def __init__(self, me: GenerationalNodeId, observed: PartitionLeader | None) -> None:
        """Start as a follower. `observed` is the last leader in the partition's tables."""
        self._me = me
        self._epoch = NO_EPOCH
        self._next_sequence = 0
        self._history: deque[str] = deque(maxlen=HISTORY_EVENTS_MAX)
        self.state = RunState.FOLLOWER
        self.observed = observed

    @property
    def epoch(self) -> LeaderEpoch:
        """The epoch that this node owns. 0 for a follower."""
        return self._epoch

    @property
    def is_leader(self) -> bool:
        return self.state is RunState.LEADER

    def campaign(self) -> bool:
        """Begin to claim an epoch. Returns False if this processor already campaigns or leads."""
        if self.state is not RunState.FOLLOWER:
            return False
        self._step(ElectionEvent.CAMPAIGN)
        return True

    def claimed(self, epoch: LeaderEpoch) -> SelfProposal | None:
        """Record that the metadata store has granted this node a leader epoch.

        Returns the sequence number for the leader's announcement, or None if the epoch is too old.
        """
        if epoch <= self._highest():
            self._step(ElectionEvent.STEP_DOWN)
            return None
        self._step(ElectionEvent.CLAIMED)
        self._epoch = epoch
        self._next_sequence = 0
        return self.next_number()

    def announced(self, leader: PartitionLeader) -> ElectionOutcome:
        """Process an announcement that the processor has applied."""
        if leader.epoch <= self._highest():
            raise self._illegal(f"announcement of {leader.node} for epoch {leader.epoch}")
        self.observed = leader
        if not self._epoch:
            return ElectionOutcome.FOLLOW
        if leader.epoch > self._epoch:
            self.step_down()
            return ElectionOutcome.LOST
        if leader.epoch < self._epoch:
            return ElectionOutcome.FOLLOW
        if leader.node != self._me:
            raise self._illegal(f"{leader.node} announced epoch {leader.epoch} of {self._me}")
        self._step(ElectionEvent.WON)
        return ElectionOutcome.WON

    def started(self) -> None:
        """Record that the leader's tasks have started."""
        self._step(ElectionEvent.STARTED)

    def step_down(self) -> None:
        """Return to FOLLOWER. Allowed in every state."""
        self._step(ElectionEvent.STEP_DOWN)
        self._epoch = NO_EPOCH

    def next_number(self) -> SelfProposal:
        """The number of this leader's next record."""
        if not self._epoch:
            raise self._illegal("a record without an epoch")
        number = SelfProposal(self._epoch, self._next_sequence)
        self._next_sequence += 1
        return number

    def _highest(self) -> LeaderEpoch:
        return NO_EPOCH if self.observed is None else self.observed.epoch

    def _step(self, event: ElectionEvent) -> None:
        following = TRANSITIONS.get((self.state, event))
        if following is None:
            raise self._illegal(event.value)
        self._history.append(f"{self.state.value} -{event.value}-> {following.value}")
        self.state = following

    def _illegal(self, what: str) -> IllegalTransition:
        story = "; ".join(self._history) or "none"
        return IllegalTransition(
            f"{what} is not allowed in state {self.state.value}; latest events: {story}"
        )

"""What a leader knows about one follower's log, and whether it may send more.

    PROBE      one append at a time, until the leader finds where the two logs match
    REPLICATE  appends are pipelined, with at most `in_flight_max` unanswered
    SNAPSHOT   only heartbeats, until the snapshot is installed or considered lost

              accepted                      refused, or lost
     PROBE ------------> REPLICATE     REPLICATE ----------> PROBE
     PROBE, REPLICATE -- `next` is compacted --> SNAPSHOT -- installed, or too old --> PROBE

Invariant: `match < next`. The follower has confirmed that its log is durable up to `match`. The
leader sends `next` next; while replicating, it advances `next` before the answer.
"""

from __future__ import annotations

from collections import deque
from enum import Enum

from restate_node.types.raft import Index


class ProgressState(Enum):
    """How the leader sends entries to a follower."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Progress:
    """One follower, as its leader sees it."""

    __slots__ = (
        "_in_flight",
        "commit_sent",
        "match",
        "next",
        "nudged",
        "probe_sent",
        "read_round",
        "recently_active",
        "snapshot_age_ticks",
        "snapshot_index",
        "stalled_timeouts",
        "state",
    )

    def __init__(self, following: Index, match: int = 0) -> None:
        """Start probing a follower at the index `following`. Its log is known up to `match`."""
        self.state = ProgressState.PROBE
        self.match = Index(match)
        """The follower has confirmed that its log equals the leader's up to here."""
        self.next = following
        """The first entry of the next append. In PROBE it is a guess, which refusals lower."""
        self.commit_sent = Index(0)
        """The commit index in the last append. A higher commit index is a reason for another
        append."""
        self.read_round = 0
        """The newest round of reads for which the follower has confirmed this leader."""
        self.recently_active = True
        """The follower has answered since the last quorum check, so it may get a snapshot."""
        self.probe_sent = False
        """In PROBE: an append is unanswered, so no other is sent until an answer or a heartbeat."""
        self.nudged = False
        """The follower is behind, and gets an append even if that is empty. Its refusal reveals
        that an earlier append was lost.
        """
        self.snapshot_index = Index(0)
        """In SNAPSHOT: the last entry that the snapshot covers."""
        self.snapshot_age_ticks = 0
        """In SNAPSHOT: the snapshot's age. After an election timeout, it counts as lost."""
        self.stalled_timeouts = 0
        """The election timeouts in a row in which the follower answered, but made no progress."""
        self._in_flight: deque[Index] = deque()
        """In REPLICATE: the last entry of each unanswered append, oldest first."""

    def may_send(self, in_flight_max: int) -> bool:
        """Whether the leader may send one more append."""
        match self.state:
            case ProgressState.PROBE:
                return not self.probe_sent
            case ProgressState.REPLICATE:
                return len(self._in_flight) < in_flight_max
            case ProgressState.SNAPSHOT:
                return False

    def sent(self, last: Index | None, commit: Index) -> None:
        """Record an append with entries up to `last`, or None if it had no entries."""
        self.commit_sent = commit
        self.nudged = False
        if self.state is ProgressState.PROBE:
            self.probe_sent = True
        elif last is not None:
            self.next = Index(last + 1)
            self._in_flight.append(last)

    def sent_snapshot(self, index: Index) -> None:
        """Record that a snapshot was sent."""
        self._enter(ProgressState.SNAPSHOT)
        self.snapshot_index = index

    def accepted(self, index: Index) -> bool:
        """Record that the follower has all entries up to `index`. Returns whether `match` rose."""
        if news := index > self.match:
            self.stalled_timeouts = 0
        # Replies may arrive out of order, and a late one must not take back a confirmation.
        self.match = max(self.match, index)
        self.next = max(self.next, Index(self.match + 1))
        while self._in_flight and self._in_flight[0] <= index:
            self._in_flight.popleft()
        match self.state:
            case ProgressState.PROBE:
                self._enter(ProgressState.REPLICATE)
                self.next = Index(self.match + 1)
            case ProgressState.SNAPSHOT if self.match >= self.snapshot_index:
                # Not after a late reply to an append: the leader would send the snapshot again.
                self.probe()
            case _:
                pass
        return news

    def refused(self, index: Index, agreement: Index) -> None:
        """Record that the logs do not match at `index`. They match up to `agreement` at most."""
        # Late refusals are ignored. Each would make the leader send the same entries again.
        if self.state is ProgressState.REPLICATE:
            if index > self.match:
                self.probe()
        elif self.state is ProgressState.PROBE and index == self.next - 1:
            self.next = max(Index(self.match + 1), min(index, Index(agreement + 1)))
            self.probe_sent = False

    def heard(self, behind: bool, in_flight_max: int) -> None:
        """Process a heartbeat reply. The follower is alive, so an unanswered append is considered
        lost.
        """
        self.probe_sent = False
        if not behind:
            return
        self.nudged = True
        if len(self._in_flight) >= in_flight_max:
            # If all appends of a full window were lost, no reply would ever open the window.
            self._in_flight.popleft()

    def probe(self) -> None:
        """Enter PROBE, and continue after the last entry that the follower has confirmed."""
        self._enter(ProgressState.PROBE)
        self.next = Index(self.match + 1)

    def _enter(self, state: ProgressState) -> None:
        self.state = state
        self.probe_sent = False
        self.snapshot_age_ticks = 0
        self._in_flight.clear()

"""The state that a replica has in every role: identity, term, vote, log, election timer, outbox."""

from __future__ import annotations

from collections import deque
from random import Random
from typing import Final

from restate_node.protocol.raft.log import RaftLog
from restate_node.protocol.raft.options import RaftOptions
from restate_node.protocol.raft.ready import ReadState
from restate_node.types.ids import PlainNodeId
from restate_node.types.raft import HardState, Index, RaftMessage, RaftRole, Term

FAILED_TERMS_MAX: Final = 6
CALM_TIMEOUTS: Final = 20
"""After this many election timeouts under one leader, `failed_terms` falls by one."""


class IllegalState(Exception):
    """This replica or a peer has violated the rules of Raft. Stop this replica."""


class RaftState:
    """The state that the roles of one replica share. `RaftCore` owns it."""

    __slots__ = (
        "announced_commits",
        "calm_ticks",
        "elapsed_ticks",
        "failed_terms",
        "is_reverted",
        "leader",
        "log",
        "me",
        "options",
        "outbox",
        "reads",
        "rng",
        "role",
        "storage_id",
        "story",
        "term",
        "timeout_ticks",
        "voted_for",
    )

    def __init__(
        self,
        me: PlainNodeId,
        storage_id: int,
        options: RaftOptions,
        rng: Random,
        hard_state: HardState,
        log: RaftLog,
    ) -> None:
        self.me = me
        self.storage_id = storage_id
        self.options = options
        self.rng = rng
        self.log = log
        self.role = RaftRole.FOLLOWER
        self.term = hard_state.term
        self.voted_for = hard_state.voted_for
        """The candidate that got this term's vote. It MUST be durable before the vote leaves."""
        self.leader: PlainNodeId | None = None
        """The leader of this term, if it is known."""
        self.outbox: list[RaftMessage] = []
        """Messages that the driver has not taken yet."""
        self.reads: list[ReadState] = []
        """Confirmed reads that the driver has not taken yet."""
        self.story: deque[tuple[object, ...]] = deque(maxlen=options.story_events_max)
        self.failed_terms = 0
        """The number of recent terms that committed nothing. They lengthen the election timeout."""
        self.calm_ticks = 0
        """Ticks with a known leader since the term began, or since `failed_terms` was lowered."""
        self.announced_commits: dict[tuple[PlainNodeId, int | None], Index] = {}
        """The highest commit index that each leader has sent, by its node and storage."""
        self.is_reverted = False
        """The log lacks entries that this storage has acknowledged. The replica then stays mute."""
        self.reset_election_timer()

    @property
    def election_ticks(self) -> int:
        """The election timeout in ticks.

        It doubles with each failed Raft term after the first, so that it outgrows the time that a
        slow voter needs for its fsync.
        """
        return self.options.election_ticks << max(0, self.failed_terms - 1)

    def tick(self) -> None:
        """Advance the timers. Under a stable leader, the election timeout shrinks again."""
        self.elapsed_ticks += 1
        self.calm_ticks += self.leader is not None
        if self.failed_terms and self.calm_ticks >= CALM_TIMEOUTS * self.election_ticks:
            self.failed_terms, self.calm_ticks = self.failed_terms - 1, 0
            if self.failed_terms:
                self.timeout_ticks //= 2

    @property
    def is_voter(self) -> bool:
        """Whether the newest voters include this node with its current storage."""
        # A new disk has lost the node's votes and entries, so the node's id is not enough.
        needs_no_proxy = self.log.voters.created_at_millis.get(self.me) == self.storage_id
        return needs_no_proxy and not self.is_reverted

    @property
    def may_campaign(self) -> bool:
        """Whether this replica may start an election.

        A voter may. So may a removed voter whose removal is not known to be committed: it may have
        the longest log, so that no other node can win (dissertation, 4.2.2).
        """
        committed = self.log.voters_at(self.log.committed).created_at_millis
        return self.is_voter or (committed.get(self.me) == self.storage_id and not self.is_reverted)

    @property
    def has_lease(self) -> bool:
        """Whether this replica has heard a leader recently, and therefore ignores vote requests."""
        return self.leader is not None and self.elapsed_ticks < self.options.election_ticks

    def reset_election_timer(self) -> None:
        """Restart the election timeout, with a random part that separates candidates."""
        self.elapsed_ticks = 0
        base = self.election_ticks
        self.timeout_ticks = self.rng.randint(base, base + base // 2)

    def enter_term(self, term: Term, voted_for: PlainNodeId | None = None) -> None:
        """Enter a later Raft term, in which this replica may vote again."""
        assert term > self.term, f"term {term} does not follow {self.term}"
        if self.log.term(self.log.committed) != self.term:
            self.failed_terms = min(self.failed_terms + 1, FAILED_TERMS_MAX)
        self.calm_ticks = 0
        self.term = term
        self.voted_for = voted_for

    def note(self, *event: object) -> None:
        """Remember an event. It is formatted only if an `IllegalState` reports it."""
        self.story.append(event)

    def illegal(self, what: str) -> IllegalState:
        """Return an `IllegalState` whose message has `what` and the latest events."""
        events = "; ".join(" ".join(map(str, event)) for event in self.story)
        return IllegalState(
            f"N{self.me} {self.role.value} term {self.term}: {what}; stop this replica and compare "
            f"the logs of its peers; last events: {events}"
        )

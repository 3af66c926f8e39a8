r"""Raft without input or output. The replica receives events and returns what its driver must do.

    tick, receive                   --+
    propose, propose_voters          +--> RaftCore --> take_ready --> Ready --> advance
    read_index, transfer_leadership --+                                  |
                                              the driver: persist, then send, then apply

The same code runs with a real disk and network, and in the simulator, which controls every delay,
loss and crash. So there is no clock (the driver ticks), no disk and no socket, and randomness is an
argument.

    FOLLOWER --timeout--> PRE_CANDIDATE --majority--> CANDIDATE --majority--> LEADER
        ^  \-- TimeoutNow, skips the pre-vote ------->/                         |
        +--- later term, lost election, another leader's message, quorum lost --+

Invariants, all from Figure 3 of the Raft paper:

- Election safety: at most one leader per term. A vote is durable before the reply leaves.
- Leader append-only: a leader never replaces an entry of its own log.
- Log matching: if two logs have the same (index, term), all entries before are the same, too.
- Leader completeness: a candidate needs a majority of replicas whose logs it covers.
- State machine safety: a committed entry never changes. The log rejects such a change.

In addition: a replica that has a live leader ignores vote requests (lease). A read sees everything
that was acknowledged before it (read-index). Two successive sets of voters differ by one node, so
their majorities overlap.

Trust: the driver guarantees that a message comes from the node and storage that it names, in this
cluster. The core answers a candidate that is not a known voter only if its log is ahead, because
then it may know newer voters. It counts replies only from followers. A node never campaigns if its
removal is committed, or if its storage is not the one that the voters record.

The metadata server's service drives this module. Transcripts and random clusters test it.
"""

from __future__ import annotations

from random import Random
from typing import assert_never

from restate_node.protocol.raft.candidate import Candidate, answer
from restate_node.protocol.raft.follower import follow
from restate_node.protocol.raft.leader import Leader
from restate_node.protocol.raft.log import RaftLog
from restate_node.protocol.raft.options import RaftOptions
from restate_node.protocol.raft.ready import (
    Busy,
    NotLeader,
    Proposal,
    ProposalRefused,
    RaftStatus,
    ReadQueued,
    Ready,
    RestoredState,
    SoftState,
    TransferStarted,
    VoterChange,
)
from restate_node.protocol.raft.state import IllegalState, RaftState
from restate_node.protocol.raft.voters import VoteResult
from restate_node.types.ids import PlainNodeId
from restate_node.types.raft import (
    AnyVoteReply,
    AppendEntries,
    AppendEntriesReply,
    HardState,
    Heartbeat,
    HeartbeatReply,
    Index,
    InstallSnapshot,
    InstallSnapshotReply,
    LeaderMessage,
    LeaderReply,
    PreVote,
    PreVoteReply,
    RaftMessage,
    RaftRole,
    Snapshot,
    SnapshotMeta,
    Term,
    TimeoutNow,
    Vote,
    VoteReply,
    Voters,
)

__all__ = ["IllegalState", "RaftCore"]

_NEXT_ROLES = {
    RaftRole.FOLLOWER: {RaftRole.FOLLOWER, RaftRole.PRE_CANDIDATE, RaftRole.CANDIDATE},
    RaftRole.PRE_CANDIDATE: {RaftRole.FOLLOWER, RaftRole.PRE_CANDIDATE, RaftRole.CANDIDATE},
    RaftRole.CANDIDATE: {RaftRole.FOLLOWER, RaftRole.PRE_CANDIDATE, RaftRole.LEADER},
    RaftRole.LEADER: {RaftRole.FOLLOWER},
}


class RaftCore:
    """One Raft replica. Not reentrant: only one task may use it."""

    def __init__(
        self,
        me: PlainNodeId,
        storage_id: int,
        options: RaftOptions,
        rng: Random,
        restored: RestoredState,
    ) -> None:
        """Continue from the stored state. `storage_id` is the time at which this node's storage was
        created.
        """
        options.validate()
        # A new commit index alone is not persisted at once, so the state machine may be ahead of
        # it.
        commit = max(restored.hard_state.commit, restored.applied)
        log = RaftLog(restored.snapshot, restored.entries, commit)
        log.applied = log.handed_out = max(log.applied, restored.applied)
        log.check_positions()
        self._state = RaftState(me, storage_id, options, rng, restored.hard_state, log)
        self._leader: Leader | None = None
        self._candidate: Candidate | None = None
        self._given_hard_state = restored.hard_state
        self._given_soft_state: SoftState | None = None
        self._outstanding: Ready | None = None
        self._campaign_if_alone()

    # -- events

    def tick(self) -> None:
        """Advance the timers by one tick. This may start an election, or end a leadership."""
        state = self._state
        state.tick()
        if self._leader is not None:
            if not self._leader.tick():
                # A leader that can send but not receive commits nothing, yet its heartbeats would
                # keep the followers from electing another leader.
                state.note("no quorum answered")
                self._become_follower(None)
        elif state.may_campaign and state.elapsed_ticks >= state.timeout_ticks:
            self._campaign()
        else:
            self._campaign_if_alone()

    def receive(self, message: RaftMessage) -> None:
        """Process a message, which may be late or duplicated. `IllegalState` is fatal."""
        state = self._state
        state.note(type(message).__name__, f"N{message.sender}", message.term)
        if state.is_reverted:  # It has forgotten its votes, and might elect a second leader.
            return
        # While the disk hangs, the driver takes no replies, and they would fill the memory.
        if not self._is_trusted(message) or len(state.outbox) >= state.options.outbox_messages_max:
            return
        if message.term > state.term:
            if not self._enter_later_term(message):
                return
        elif message.term < state.term:
            self._answer_stale(message)
            return
        self._dispatch(message)
        self._step_down_if_removed()

    def _dispatch(self, message: RaftMessage) -> None:
        match message:
            case AppendEntries() | Heartbeat() | InstallSnapshot():
                self._follow(message)
            case AppendEntriesReply() | HeartbeatReply() | InstallSnapshotReply():
                self._take_reply(message)
            case PreVote() | Vote():
                answer(self._state, message)
            case PreVoteReply() | VoteReply():
                self._take_vote(message)
            case TimeoutNow():
                self._take_over()
            case _:
                assert_never(message)

    def _take_reply(self, reply: LeaderReply) -> None:
        if self._leader is not None:
            self._leader.take(reply)

    def _follow(self, message: LeaderMessage) -> None:
        state = self._state
        if state.role is RaftRole.LEADER or state.leader not in (None, message.sender):
            raise state.illegal(f"N{message.sender} is also a leader of this term")
        if state.role is not RaftRole.FOLLOWER or state.leader is None:
            self._become_follower(message.sender)
        state.elapsed_ticks = 0
        follow(state, message)

    def _take_vote(self, reply: AnyVoteReply) -> None:
        if self._candidate is not None:
            self._candidate.take(reply)
            self._conclude_election()

    def _take_over(self) -> None:
        # A late request must not make a removed node raise the term of the remaining voters.
        if self._state.role is RaftRole.FOLLOWER and self._state.is_voter:
            self._become_candidate(transfer=True)

    # -- terms and trust

    def _is_trusted(self, message: RaftMessage) -> bool:
        state = self._state
        if message.receiver != state.me or message.sender == state.me:
            return False
        if message.sender in state.log.voters:
            return True
        match message:
            case AppendEntries() | Heartbeat() | InstallSnapshot():
                # The leader may have been added by entries that this log lacks. A replica that
                # ignored the leader would never get those entries.
                return True
            case PreVote() | Vote():
                # A new voter has a longer log, and may need this vote for its majority. Any other
                # stranger was removed, and must not disturb the group.
                ours = (state.log.last_term, state.log.last_index)
                return (message.last_term, message.last_index) > ours
            case TimeoutNow():
                return message.sender == state.leader
            case _:
                return self._leader is not None and self._leader.follows(message.sender)

    def _enter_later_term(self, message: RaftMessage) -> bool:
        """Handle a message from a later Raft term. Returns whether to process the message.

        Most messages first make this replica a follower in their term.
        """
        match message:
            case PreVote():
                # A node that alone cannot hear the leader must not depose it.
                return not self._state.has_lease
            case PreVoteReply(granted=True):
                # It names the term that we asked for. Entering it now would depose a sound leader.
                return True
            case Vote(transfer=False) if self._state.has_lease:
                # A candidate must not depose a live leader, unless that leader has asked it to.
                return False
            case AppendEntries() | Heartbeat() | InstallSnapshot():
                self._become_follower(message.sender, message.term)
            case _:
                self._become_follower(None, message.term)
        return True

    def _answer_stale(self, message: RaftMessage) -> None:
        """Tell a former leader or candidate the current term. Ignore all other stale messages."""
        state = self._state
        match message:
            case AppendEntries() | Heartbeat() | InstallSnapshot():
                # A node whose term ran ahead ignores the leader, and the lease keeps it from
                # winning. This reply forces an election, after which the node can follow again.
                reply = AppendEntriesReply(
                    state.me, message.sender, state.term, accepted=False, index=Index(0)
                )
                state.outbox.append(reply)
            case PreVote():
                # Otherwise the only node with a complete log could ask in an old term forever.
                state.outbox.append(PreVoteReply(state.me, message.sender, state.term, False))
            case _:
                pass

    # -- roles

    def _enter_role(self, role: RaftRole) -> None:
        state = self._state
        if role not in _NEXT_ROLES[state.role]:
            raise state.illegal(f"{state.role.value} cannot become {role.value}")
        state.note("becomes", role.value, state.term)
        state.role = role
        state.leader = None
        state.reset_election_timer()
        self._leader = self._candidate = None

    def _become_follower(self, leader: PlainNodeId | None, term: Term | None = None) -> None:
        if term is not None:
            self._state.enter_term(term)
        self._enter_role(RaftRole.FOLLOWER)
        self._state.leader = leader

    def _campaign(self) -> None:
        self._enter_role(RaftRole.PRE_CANDIDATE)
        self._candidate = Candidate(self._state, is_pre_vote=True)
        self._conclude_election()

    def _campaign_if_alone(self) -> None:
        state = self._state
        if state.is_voter and len(state.log.voters) == 1 and state.role is not RaftRole.LEADER:
            self._campaign()

    def _become_candidate(self, *, transfer: bool = False) -> None:
        state = self._state
        state.enter_term(Term(state.term + 1), voted_for=state.me)
        self._enter_role(RaftRole.CANDIDATE)
        self._candidate = Candidate(state, is_pre_vote=False, transfer=transfer)
        self._conclude_election()

    def _conclude_election(self) -> None:
        assert self._candidate is not None
        match self._candidate.count():
            case VoteResult.UNDECIDED:
                pass
            case VoteResult.LOST:
                self._become_follower(None)
            case VoteResult.WON if self._state.role is RaftRole.PRE_CANDIDATE:
                self._become_candidate()
            case VoteResult.WON:
                self._become_leader()

    def _become_leader(self) -> None:
        assert self._state.voted_for == self._state.me, "a leader has voted for another node"
        self._enter_role(RaftRole.LEADER)
        self._state.leader = self._state.me
        self._leader = Leader(self._state)

    def _step_down_if_removed(self) -> None:
        if self._leader is not None and self._leader.is_removed:
            # Not before the commit: until then, this node may be the only one that can win an
            # election.
            self._leader.resign()
            self._become_follower(None)

    # -- requests

    def propose(self, data: bytes) -> Proposal:
        """Append a command to the Raft log.

        It is committed if the entry applied at the returned index has the returned Raft term.
        """
        if self._leader is None:
            return NotLeader(self._state.leader)
        return self._leader.propose(data)

    def propose_voters(self, change: VoterChange) -> Proposal:
        """Add or remove one voter. Only one change can be in progress."""
        if self._leader is None:
            return NotLeader(self._state.leader)
        return self._leader.propose_voters(change)

    def read_index(self, context: bytes) -> ReadQueued | NotLeader | Busy:
        """Request the index that a linearizable read must wait for. If leadership is lost, no
        answer comes.
        """
        if self._leader is None:
            return NotLeader(self._state.leader)
        return self._leader.read_index(context)

    def transfer_leadership(self, to: PlainNodeId) -> TransferStarted | NotLeader | ProposalRefused:
        """Transfer leadership to another voter. Proposals are rejected meanwhile."""
        if self._leader is None:
            return NotLeader(self._state.leader)
        return self._leader.transfer(to)

    def campaign(self) -> None:
        """Start an election without waiting for the election timeout, if this node is a voter."""
        if self._leader is None and self._state.is_voter:
            self._campaign()

    def snapshot_meta(self, index: Index) -> SnapshotMeta:
        """The metadata of a snapshot taken directly after `index`, which must be in the log."""
        return self._state.log.snapshot_meta(index)

    def compact(self, index: Index, snapshot: Snapshot) -> None:
        """Delete entries up to `index`. The snapshot must cover them and be durable."""
        self._state.log.compact(index, snapshot)

    # -- work for the driver

    def take_ready(self) -> Ready | None:
        """Return the next batch of work, or None. The previous batch must have been advanced."""
        if self._outstanding is not None:
            # The next batch's messages could confirm a vote that is not durable yet.
            raise self._state.illegal("the previous Ready was not advanced: call advance first")
        if self._leader is not None:
            self._leader.flush()
        ready = self._collect()
        if ready is not None:
            self._outstanding = ready
        return ready

    def _collect(self) -> Ready | None:
        state, log, given = self._state, self._state.log, self._given_hard_state
        hard_state = HardState(state.term, state.voted_for, log.committed)
        assert log.base_index <= log.applied <= log.handed_out <= log.committed <= log.last_index
        assert log.base_index <= log.stable <= log.last_index
        assert state.term >= given.term and log.committed >= given.commit, "the state went back"
        is_new_term = state.term > given.term
        assert is_new_term or given.voted_for in (None, state.voted_for), "two votes in one term"
        soft_state = SoftState(state.role, state.leader, state.term)
        snapshot = log.snapshot_to_install
        entries = log.between(Index(log.stable + 1), log.last_index)
        apply_to = min(log.committed, Index(log.handed_out + state.options.apply_entries_max))
        committed = log.between(Index(log.handed_out + 1), apply_to)
        is_voting = (hard_state.term, hard_state.voted_for) != (given.term, given.voted_for)
        ready = Ready(
            hard_state=hard_state if hard_state != given else None,
            snapshot=snapshot,
            entries=tuple(entries),
            # After a crash, a forgotten vote could elect a second leader, and a forgotten entry
            # could undo a commit. The commit index can be learned again.
            must_sync=is_voting or snapshot is not None or bool(entries),
            messages=tuple(state.outbox),
            committed=tuple(committed),
            reads=tuple(state.reads),
            soft_state=soft_state if soft_state != self._given_soft_state else None,
        )
        if not ready.has_work:
            return None
        state.outbox.clear()
        state.reads.clear()
        log.snapshot_to_install = None
        log.handed_out = apply_to
        self._given_hard_state = hard_state
        self._given_soft_state = soft_state
        return ready

    def advance(self, ready: Ready) -> None:
        """Confirm that the driver has persisted, sent and applied the batch."""
        if ready is not self._outstanding:
            raise self._state.illegal("advance was called with a Ready that is not the latest")
        self._outstanding = None
        log = self._state.log
        log.persisted(ready.entries)
        if ready.committed:
            log.applied = max(log.applied, ready.committed[-1].index)
        log.check_positions()
        if self._leader is not None:
            # The leader's own sync may complete the majority. No reply would follow to commit it.
            self._leader.advance_commit()
            self._step_down_if_removed()

    # -- state

    @property
    def voters(self) -> Voters:
        """The voters in effect, committed or not."""
        return self._state.log.voters

    @property
    def is_reverted(self) -> bool:
        """Whether a leader has shown that this storage is an older copy (`raft.follower`)."""
        return self._state.is_reverted

    def stalled_followers(self) -> tuple[PlainNodeId, ...]:
        """The followers that answer this replica, but stay behind. Empty unless it leads."""
        return () if self._leader is None else self._leader.stalled_followers()

    def status(self) -> RaftStatus:
        """The state of this replica, for operators."""
        state, log = self._state, self._state.log
        return RaftStatus(
            role=state.role,
            leader=state.leader,
            term=state.term,
            applied=log.applied,
            committed=log.committed,
            first_index=log.first_index,
            last_index=log.last_index,
            snapshot_index=log.snapshot.meta.index,
            voters=log.voters,
        )

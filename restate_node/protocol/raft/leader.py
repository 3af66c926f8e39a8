"""A leader replicates its log, decides what is committed, and checks that it still has a quorum.

Events only change `Progress` and the log. `flush` runs once per `Ready` and sends each follower
what it lacks. So proposals that arrive together are sent together, and a reply alone causes no
message.

    propose --> log --+
    replies --> progress --> commit --+--> flush --> AppendEntries, Heartbeat, ...
    reads   --> round ----------------+

Rules:

- Only entries of the current term are committed by counting replicas. Earlier entries are committed
  with them (Raft, 5.4.2).
- The leader counts its own durable log towards the majority, but only if it is a voter.
- If no majority answers during an election timeout, the leader steps down (check-quorum).
- Only one change of voters is in progress, and none starts before an entry of the current term is
  committed (the 2015 correction of single-server changes).
"""

from __future__ import annotations

from typing import Final, assert_never

from restate_node.protocol.raft.progress import Progress, ProgressState
from restate_node.protocol.raft.read_index import ReadQueue
from restate_node.protocol.raft.ready import (
    AddVoter,
    Busy,
    NotLeader,
    Proposal,
    ProposalId,
    ProposalRefused,
    ReadQueued,
    RemoveVoter,
    TransferStarted,
    VoterChange,
)
from restate_node.protocol.raft.state import RaftState
from restate_node.protocol.raft.voters import majority_value
from restate_node.types.ids import PlainNodeId, plain_text
from restate_node.types.raft import (
    AppendEntries,
    AppendEntriesReply,
    EntryKind,
    Heartbeat,
    HeartbeatReply,
    Index,
    InstallSnapshot,
    InstallSnapshotReply,
    LeaderReply,
    TimeoutNow,
    Voters,
    encode_voters,
)

STALLED_TIMEOUTS_MAX: Final = 10
EMPTY_ENTRY_TICKS: Final = 600
"""The interval at which a leader appends an empty entry, in ticks: a minute, by default."""


class Leader:
    """The Raft leader role of a replica, from the won election to the end of its term."""

    __slots__ = (
        "_heartbeat_due",
        "_heartbeat_elapsed",
        "_progress",
        "_reads",
        "_state",
        "_ticks",
        "_transfer_elapsed",
        "_transfer_sent",
        "_transfer_to",
    )

    def __init__(self, state: RaftState) -> None:
        """Start the term with an empty entry."""
        self._state = state
        self._progress: dict[PlainNodeId, Progress] = {}
        self._reads = ReadQueue()
        self._ticks = 0
        self._heartbeat_due = False
        self._heartbeat_elapsed = 0
        """Ticks since the last regular heartbeat."""
        self._transfer_to: PlainNodeId | None = None
        """The node that should take over. Meanwhile the leader accepts no proposals."""
        self._transfer_elapsed = 0
        """Ticks since the transfer began. The leader abandons it after an election timeout."""
        self._transfer_sent = False
        """Whether the target of the transfer was asked to campaign since the last heartbeat."""
        # A node whose removal is not yet committed still gets entries, and so learns of its
        # removal.
        self._follow_voters(state.log.voters_at(state.log.committed))
        self._follow_voters(state.log.voters)
        # Without an entry of this term, reads and earlier entries would wait for the next write.
        state.log.append(state.term, EntryKind.EMPTY, b"")

    def _follow_voters(self, voters: Voters) -> None:
        state, last = self._state, self._state.log.last_index
        for node, storage in voters.created_at_millis.items():
            if node != state.me and node not in self._progress:
                # A former leader had synced the entries whose commit it announced.
                match = min(state.announced_commits.get((node, storage), 0), last)
                self._progress[node] = Progress(Index(last + 1), match)

    # -- requests

    def propose(self, data: bytes) -> Proposal:
        """Append a command."""
        bytes_max = self._state.options.proposal_bytes_max
        if len(data) > bytes_max:
            return ProposalRefused(f"a proposal of {len(data)} bytes exceeds {bytes_max}: split it")
        return self._busy() or self._append(EntryKind.NORMAL, data)

    def propose_voters(self, change: VoterChange) -> Proposal:
        """Append the changed voters. They are in effect at once."""
        changed = _changed(self._state.log.voters, change)
        if isinstance(changed, ProposalRefused):
            return changed
        if not self._knows_commit:
            # Another log may hold an uncommitted change of a former leader. That change and this
            # one could have disjoint majorities.
            return Busy("the leader has not yet committed an entry of its term: try again")
        if self._has_pending_voters:
            # Voters that differ by two nodes can have disjoint majorities, and elect two leaders.
            return Busy("another change of voters is not yet committed: try again")
        busy = self._busy()
        if busy is not None:
            return busy
        # A node that returns with an empty storage must not inherit what its former one confirmed.
        self._forget_removed()
        proposal = self._append(EntryKind.CONFIGURATION, encode_voters(changed))
        self._follow_voters(changed)
        return proposal

    def _busy(self) -> Proposal | None:
        log = self._state.log
        if self._transfer_to is not None:
            # With new entries, the target might never catch up, or would lose its election.
            return NotLeader(self._transfer_to)
        if log.last_index - log.committed >= self._state.options.uncommitted_entries_max:
            # Under a slow majority, the log would grow without limit.
            return Busy("too many entries are not yet committed: try again")
        return None

    def _append(self, kind: EntryKind, data: bytes) -> ProposalId:
        index = self._state.log.append(self._state.term, kind, data)
        return ProposalId(index, self._state.term)

    def read_index(self, context: bytes) -> ReadQueued | Busy:
        """Queue a linearizable read."""
        if self._reads.count >= self._state.options.reads_max:
            return Busy("too many reads are waiting for a quorum: try again")
        self._reads.add(context)
        return ReadQueued()

    def transfer(self, to: PlainNodeId) -> TransferStarted | ProposalRefused:
        """Transfer leadership to the voter as soon as it has all entries."""
        if to not in self._state.log.voters or to not in self._progress:
            return ProposalRefused(f"node '{plain_text(to)}' is not a voter: choose another one")
        self._transfer_to = to
        self._transfer_elapsed = 0
        self._transfer_sent = False
        return TransferStarted()

    # -- time and replies

    def tick(self) -> bool:
        """Process one tick. Returns False if no majority answered during an election timeout: step
        down.
        """
        state = self._state
        self._heartbeat_elapsed += 1
        if self._heartbeat_elapsed >= state.options.heartbeat_ticks:
            self._heartbeat_elapsed = 0
            self._heartbeat_due = True
        self._grow_log()
        self._age_transfer()
        self._age_snapshots()
        if state.elapsed_ticks < state.election_ticks:
            return True
        state.elapsed_ticks = 0
        self._age_stalls()
        return self._heard_quorum()

    def _grow_log(self) -> None:
        """Append an empty entry periodically, so that a reverted disk is noticed.

        Only a missing entry reveals a reverted disk, and the metadata may not change for weeks.
        """
        self._ticks += 1
        if self._ticks % EMPTY_ENTRY_TICKS == 0 and self._progress and self._busy() is None:
            self._append(EntryKind.EMPTY, b"")

    def _age_stalls(self) -> None:
        for progress in self._progress.values():
            is_stalled = progress.recently_active and progress.match < self._state.log.committed
            progress.stalled_timeouts = progress.stalled_timeouts + 1 if is_stalled else 0

    def stalled_followers(self) -> tuple[PlainNodeId, ...]:
        """The followers that answer heartbeats, but stay behind. They help to commit nothing."""
        followers = self._progress.items()
        return tuple(node for node, one in followers if one.stalled_timeouts > STALLED_TIMEOUTS_MAX)

    def _age_transfer(self) -> None:
        if self._transfer_to is not None:
            self._transfer_elapsed += 1
            if self._transfer_elapsed > self._state.options.election_ticks:
                # Otherwise a dead target would block all proposals forever.
                self._transfer_to = None

    def _age_snapshots(self) -> None:
        for progress in self._progress.values():
            if progress.state is ProgressState.SNAPSHOT:
                progress.snapshot_age_ticks += 1
                if progress.snapshot_age_ticks > self._state.options.election_ticks:
                    # If the snapshot or its reply was lost, the follower would never get entries.
                    progress.probe()

    def _heard_quorum(self) -> bool:
        def heard(node: PlainNodeId) -> int:
            return node == self._state.me or self._progress[node].recently_active

        quorum = majority_value(self._state.log.voters, heard)
        for progress in self._progress.values():
            progress.recently_active = False
        return bool(quorum)

    def follows(self, node: PlainNodeId) -> bool:
        """Whether this leader replicates to the node. It does until the node's removal commits."""
        return node in self._progress

    def take(self, reply: LeaderReply) -> None:
        """Process the reply of a follower in the current term."""
        progress = self._progress.get(reply.sender)
        if progress is None:
            return
        progress.recently_active = True
        match reply:
            case AppendEntriesReply(accepted=True) | InstallSnapshotReply():
                assert reply.index <= self._state.log.last_index, (
                    "a follower acknowledged an entry that was never sent"
                )
                if progress.accepted(reply.index):
                    self.advance_commit()
            case AppendEntriesReply():
                log = self._state.log
                progress.refused(reply.index, log.agreement(reply.hint_index, reply.hint_term))
            case HeartbeatReply():
                behind = progress.match < self._state.log.last_index
                progress.heard(behind, self._state.options.in_flight_max)
                progress.read_round = max(progress.read_round, reply.read_round)
                self._confirm_reads()
            case _:
                assert_never(reply)

    # -- decisions

    @property
    def _knows_commit(self) -> bool:
        """Whether an entry of this term is committed. Only then is the commit index up to date."""
        log = self._state.log
        return log.term(log.committed) == self._state.term

    @property
    def _has_pending_voters(self) -> bool:
        log = self._state.log
        return log.voters_index > log.committed

    @property
    def is_removed(self) -> bool:
        """Whether the cluster has committed the removal of this node."""
        return not self._state.is_voter and not self._has_pending_voters

    def advance_commit(self) -> None:
        """Commit what a majority has stored. Called when a replica has stored more."""
        log = self._state.log

        def matched(node: PlainNodeId) -> int:
            # A crash loses the entries that are only in the leader's memory: they are no copy.
            return log.stable if node == self._state.me else self._progress[node].match

        index = Index(majority_value(log.voters, matched))
        # An entry of an earlier term is not safe on a majority: a candidate whose last entry has a
        # later term can still win, and overwrite it (Raft, figure 8).
        if index > log.committed and log.term(index) == self._state.term:
            assert self._state.leader == self._state.me, "a former leader commits an entry"
            log.commit_to(index)

    def _confirm_reads(self) -> None:
        def confirmed(node: PlainNodeId) -> int:
            return self._reads.number if node == self._state.me else self._progress[node].read_round

        number = majority_value(self._state.log.voters, confirmed)
        self._state.reads.extend(self._reads.confirm(number))

    # -- sending

    def flush(self) -> None:
        """Put all messages for the followers into the outbox."""
        # With the commit index of its election, a new leader could miss an acknowledged write.
        if self._reads.is_waiting and self._knows_commit:
            self._reads.ask(self._state.log.committed)
            self._heartbeat_due = True
            self._confirm_reads()
        for node, progress in self._progress.items():
            self._send_entries(node, progress)
        if self._heartbeat_due:
            self._heartbeat_due = self._transfer_sent = False
            self._send_heartbeats()
        self._send_transfer()
        if not self._has_pending_voters:
            # Only after the sends above, or a removed node would not hear of that commit.
            self._forget_removed()

    def _send_entries(self, node: PlainNodeId, progress: Progress) -> None:
        log, options = self._state.log, self._state.options
        while progress.may_send(options.in_flight_max):
            has_news = progress.next <= log.last_index or progress.commit_sent < log.committed
            if not has_news and not progress.nudged:
                return
            assert progress.match < progress.next <= log.last_index + 1
            previous = Index(progress.next - 1)
            previous_term = log.term(previous)
            if previous_term is None:
                # The entries are compacted, so no append could ever bring this follower up to date.
                self._send_snapshot(node, progress)
                return
            entries = log.batch(progress.next, options.append_entries_max, options.append_bytes_max)
            progress.sent(entries[-1].index if entries else None, log.committed)
            state = self._state
            message = AppendEntries(
                state.me, node, state.term, previous, previous_term, log.committed, entries
            )
            state.outbox.append(message)

    def _send_snapshot(self, node: PlainNodeId, progress: Progress) -> None:
        if not progress.recently_active:
            return  # a snapshot is large, and this follower does not answer
        state = self._state
        progress.sent_snapshot(state.log.snapshot.meta.index)
        state.outbox.append(InstallSnapshot(state.me, node, state.term, state.log.snapshot))

    def _send_heartbeats(self) -> None:
        state = self._state
        for node, progress in self._progress.items():
            # After `match` the follower's log may differ, so it must not commit entries there.
            commit = min(progress.match, state.log.committed)
            message = Heartbeat(state.me, node, state.term, commit, self._reads.number)
            state.outbox.append(message)

    def _send_transfer(self) -> None:
        to = self._transfer_to
        if to is None or to not in self._progress:
            self._transfer_to = None
        elif not self._transfer_sent and self._progress[to].match == self._state.log.last_index:
            # An earlier campaign would depose this leader, and could fail for its shorter log.
            self._transfer_sent = True  # repeated after the next heartbeat, in case it was lost
            self._send_timeout_now(to)

    def _send_timeout_now(self, to: PlainNodeId) -> None:
        self._state.outbox.append(TimeoutNow(self._state.me, to, self._state.term))

    def _forget_removed(self) -> None:
        voters = self._state.log.voters
        for node in [node for node in self._progress if node not in voters]:
            del self._progress[node]

    def resign(self) -> None:
        """Send the final commit index, and ask the most advanced voter to campaign. The caller
        steps down.
        """
        self.flush()
        voters = [node for node in self._progress if node in self._state.log.voters]
        if voters:
            self._send_timeout_now(max(voters, key=lambda node: self._progress[node].match))


def _changed(voters: Voters, change: VoterChange) -> Voters | ProposalRefused:
    match change:
        case AddVoter(node, created_at_millis):
            if node in voters:
                # A new storage must not take the place of one whose entries count for commits.
                return ProposalRefused(
                    "cannot add node because it is still a member of the metadata cluster"
                )
            return voters.with_voter(node, created_at_millis)
        case RemoveVoter(node, created_at_millis):
            found = voters.created_at_millis.get(node)
            if found is None or created_at_millis not in (None, found):
                # A late request for a former storage must not remove the node's new storage.
                return ProposalRefused(f"node '{plain_text(node)}' is not a member")
            if len(voters) == 1:
                # Without voters, the group could never commit again, not even a new voter.
                return ProposalRefused("the last voter cannot be removed: add another node first")
            return voters.without_voter(node)

"""How a follower processes the messages of its leader.

The replies go to the outbox. The driver sends them only after it has persisted the entries of the
same batch, so a follower may acknowledge an entry that is still only in memory here.

A heartbeat's commit index is at most what this follower has acknowledged. So if the log ends below
it, the storage has been *reverted* to an older copy. Nothing else looks the same:

  * a crash keeps acknowledged entries, because they were synced before the reply;
  * a late or repeated heartbeat names committed entries, which no leader ever replaces;
  * a heartbeat for a former storage of this node finds no voter here, or a log that has the entry
    that added this storage. That entry follows all that the former storage has acknowledged.
"""

from __future__ import annotations

from typing import assert_never

from restate_node.protocol.raft.state import RaftState
from restate_node.types.raft import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    Index,
    InstallSnapshot,
    InstallSnapshotReply,
    LeaderMessage,
    RaftRole,
)


def follow(state: RaftState, message: LeaderMessage) -> None:
    """Process a message from the leader of the current term."""
    assert state.role is RaftRole.FOLLOWER, "only a follower takes its commit index from another"
    match message:
        case AppendEntries():
            _note_commit(state, message)
            _append(state, message)
        case Heartbeat() if state.is_voter and message.commit > state.log.last_index:
            # With this storage, a majority could elect a leader that lacks committed entries.
            state.is_reverted = True
        case Heartbeat():
            _note_commit(state, message)
            state.log.commit_to(message.commit)
            state.outbox.append(
                HeartbeatReply(state.me, message.sender, state.term, message.read_round)
            )
        case InstallSnapshot():
            _install(state, message)
        case _:
            assert_never(message)


def _note_commit(state: RaftState, message: AppendEntries | Heartbeat) -> None:
    """Record the highest commit index that the leader has announced.

    If this replica leads later, its heartbeats send that index back to the former leader. That
    reveals whether the former leader's disk was reverted to an older state.
    """
    storage = message.sender, state.log.voters.created_at_millis.get(message.sender)
    known = state.announced_commits.get(storage, Index(0))
    state.announced_commits[storage] = max(known, message.commit)


def _append(state: RaftState, message: AppendEntries) -> None:
    log = state.log
    if message.previous_index < log.committed:
        # The previous entry may be compacted, and a refusal would send the leader further back.
        # Committed entries match in any case, so the leader can continue after them.
        _accept(state, message, log.committed)
    elif log.term(message.previous_index) != message.previous_term:
        # Appending here would leave a gap, or keep an entry that the leader does not have.
        _refuse(state, message)
    else:
        log.merge(message.entries)
        last = Index(message.previous_index + len(message.entries))
        # Entries after `last` may be unknown to the leader, so they are not committed.
        log.commit_to(min(message.commit, last))
        _accept(state, message, last)


def _accept(state: RaftState, message: AppendEntries, index: Index) -> None:
    reply = AppendEntriesReply(state.me, message.sender, state.term, accepted=True, index=index)
    state.outbox.append(reply)


def _refuse(state: RaftState, message: AppendEntries) -> None:
    # Without the hint, the leader would need one round trip for each entry that differs.
    hint = state.log.agreement(message.previous_index, message.previous_term)
    reply = AppendEntriesReply(
        state.me,
        message.sender,
        state.term,
        accepted=False,
        index=message.previous_index,
        hint_index=hint,
        hint_term=state.log.term(hint) or state.log.base_term,
    )
    state.outbox.append(reply)


def _install(state: RaftState, message: InstallSnapshot) -> None:
    log, meta = state.log, message.snapshot.meta
    if log.term(meta.index) == meta.term:
        # Installing it would delete the later entries, which this follower may have acknowledged.
        log.commit_to(meta.index)
    elif meta.index > log.committed:  # An older snapshot would undo committed entries.
        log.install(message.snapshot)
    reply = InstallSnapshotReply(
        state.me, message.sender, state.term, index=min(log.committed, log.last_index)
    )
    state.outbox.append(reply)

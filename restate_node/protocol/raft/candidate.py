"""Raft elections: asking for votes, granting them, counting them.

A replica first asks for *pre-votes*. They are not binding and change no term, so a node that
returns after a network partition does not disturb the cluster (Raft dissertation, 9.6). Only a
majority of pre-votes starts the real election.

A real vote is binding: it is part of the hard state, and the reply leaves only after that is
durable.
"""

from __future__ import annotations

from restate_node.protocol.raft.state import RaftState
from restate_node.protocol.raft.voters import VoteResult, tally
from restate_node.types.ids import PlainNodeId
from restate_node.types.raft import (
    AnyVoteReply,
    PreVote,
    PreVoteReply,
    Term,
    Vote,
    VoteReply,
    VoteRequest,
)


class Candidate:
    """One election, or the pre-election before it."""

    __slots__ = ("_is_pre_vote", "_state", "_term", "_votes")

    def __init__(self, state: RaftState, *, is_pre_vote: bool, transfer: bool = False) -> None:
        """Start an election: vote for this replica, and ask all other voters for their votes.

        Unless it is a pre-vote, the caller enters the new Raft term first.
        """
        self._state = state
        self._is_pre_vote = is_pre_vote
        self._term = Term(state.term + 1) if is_pre_vote else state.term
        self._votes: dict[PlainNodeId, bool] = {state.me: True}
        for node in state.log.voters.created_at_millis:
            if node != state.me:
                state.outbox.append(self._request(node, transfer))

    def _request(self, node: PlainNodeId, transfer: bool) -> VoteRequest:
        me, log = self._state.me, self._state.log
        if self._is_pre_vote:
            return PreVote(me, node, self._term, log.last_index, log.last_term)
        return Vote(me, node, self._term, log.last_index, log.last_term, transfer)

    def count(self) -> VoteResult:
        """The current result of the election."""
        return tally(self._state.log.voters, self._votes)

    def take(self, reply: AnyVoteReply) -> None:
        """Count a vote. Votes of another term or kind of election are ignored."""
        if isinstance(reply, PreVoteReply) is not self._is_pre_vote:
            # A replica grants pre-votes to many. Counted as votes, they could elect two leaders.
            return
        if reply.granted and reply.term != self._term:
            # A late pre-vote for an earlier term must not start an election in this term.
            return
        self._votes.setdefault(reply.sender, reply.granted)


def answer(state: RaftState, request: VoteRequest) -> None:
    """Grant or refuse a vote. The caller has already answered requests of earlier terms."""
    # A candidate whose log is behind may lack committed entries, and would overwrite them.
    granted = _is_free(state, request) and state.log.covers(request.last_index, request.last_term)
    match request:
        case PreVote():
            # A candidate whose term is ahead of ours would drop a grant in our term as stale.
            term = request.term if granted else state.term
            state.outbox.append(PreVoteReply(state.me, request.sender, term, granted))
        case Vote():
            if granted:
                state.voted_for = request.sender
                # Otherwise this replica could time out at once, and depose its own candidate.
                state.elapsed_ticks = 0
            state.outbox.append(VoteReply(state.me, request.sender, state.term, granted))


def _is_free(state: RaftState, request: VoteRequest) -> bool:
    """Whether this replica can still vote for the sender in the term of the request."""
    if isinstance(request, PreVote) and request.term > state.term:
        return True  # This replica has not voted in that term.
    if state.voted_for is None:
        return state.leader is None
    # A vote for a second candidate could elect two leaders in one term.
    return state.voted_for == request.sender

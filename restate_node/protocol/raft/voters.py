"""What a majority of the voters agrees on: an index, a read round, or the outcome of a vote."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import Enum

from restate_node.types.ids import PlainNodeId
from restate_node.types.raft import Voters


class VoteResult(Enum):
    """The result of an election so far."""

    UNDECIDED = "undecided"
    WON = "won"
    LOST = "lost"


def majority_count(voters: Voters) -> int:
    """How many voters form a majority."""
    return len(voters) // 2 + 1


def majority_value(voters: Voters, reached: Callable[[PlainNodeId], int]) -> int:
    """The highest value that a majority of the voters has reached. 0 if there are no voters."""
    if not voters.created_at_millis:
        return 0
    values = sorted(map(reached, voters.created_at_millis), reverse=True)
    return values[majority_count(voters) - 1]


def tally(voters: Voters, votes: Mapping[PlainNodeId, bool]) -> VoteResult:
    """Count the votes of the voters. Missing votes are undecided."""
    granted = sum(votes.get(node, False) for node in voters.created_at_millis)
    refused = sum(not votes.get(node, True) for node in voters.created_at_millis)
    if granted >= majority_count(voters):
        return VoteResult.WON
    if len(voters) - refused < majority_count(voters):
        return VoteResult.LOST
    return VoteResult.UNDECIDED

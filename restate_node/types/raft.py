"""The types of Raft: entries, terms, voters, snapshots and the messages between replicas.

Each type is a frozen `msgspec.Struct` in array form with a tag. The core, the network and the disk
use the same values without conversion.

    index    1      2      3      4      5         term: the leader's, when it wrote the entry
    term     1      1      2      2      3         An (index, term) pair names exactly one entry.
             `- snapshot -'       ^ commit

`Voters` is always the whole membership, never a difference. A `CONFIGURATION` entry contains it in
encoded form, so a replica needs no history to know the voters. A voter is a node id *and* the time
at which its storage was created. A node that lost its disk has forgotten its votes, so it must be
added again as a new voter.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import NewType

import msgspec

from restate_node.types.ids import INVALID_VERSION, PlainNodeId, Version

Index = NewType("Index", int)
"""A position in the Raft log, starting at 1. 0 is before the first entry."""

Term = NewType("Term", int)
"""A period with at most one leader. 0 is before the first election."""


class RaftRole(Enum):
    """The current role of a replica."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class EntryKind(Enum):
    """How the replicas process an entry."""

    NORMAL = 0
    """A command of the state machine."""
    CONFIGURATION = 1
    """The encoded `Voters`, in effect from this entry on."""
    EMPTY = 2
    """Written by a new leader to commit the entries of its predecessors."""


class Entry(msgspec.Struct, frozen=True, array_like=True, tag="entry"):
    """One entry of the log."""

    index: Index
    term: Term
    kind: EntryKind
    data: bytes = b""


class HardState(msgspec.Struct, frozen=True, array_like=True, tag="hard"):
    """The state that a replica must keep across restarts."""

    term: Term = Term(0)
    voted_for: PlainNodeId | None = None
    commit: Index = Index(0)


class Voters(msgspec.Struct, frozen=True, array_like=True, tag="members"):
    """The voters by node id, with the times at which their storages were created. Each change makes
    a new version.

    After the permanent loss of its majority, an operator may recover a group from one voter.
    `recovered_at_millis` distinguishes the group from its predecessors, and 0 means never
    recovered. The latest group is valid, and it ignores voters of former groups that come back.
    """

    version: Version = INVALID_VERSION
    created_at_millis: Mapping[PlainNodeId, int] = {}
    recovered_at_millis: int = 0

    def __contains__(self, node: PlainNodeId) -> bool:
        return node in self.created_at_millis

    def __len__(self) -> int:
        return len(self.created_at_millis)

    def with_voter(self, node: PlainNodeId, created_at_millis: int) -> Voters:
        """The next version, with this node."""
        voters = {**self.created_at_millis, node: created_at_millis}
        return Voters(Version(self.version + 1), voters, self.recovered_at_millis)

    def without_voter(self, node: PlainNodeId) -> Voters:
        """The next version, without this node."""
        voters = {other: at for other, at in self.created_at_millis.items() if other != node}
        return Voters(Version(self.version + 1), voters, self.recovered_at_millis)


class SnapshotMeta(msgspec.Struct, frozen=True, array_like=True, tag="meta"):
    """The last entry that a snapshot covers, and the voters at that entry."""

    index: Index = Index(0)
    term: Term = Term(0)
    members: Voters = Voters()
    """The voters at that entry. The field is a released argument, so it keeps Raft's word."""


class Snapshot(msgspec.Struct, frozen=True, array_like=True, tag="snapshot"):
    """A Raft snapshot of the state machine. At index 0, it is empty and names the first voters."""

    meta: SnapshotMeta = SnapshotMeta()
    data: bytes = b""


class RaftHeader(msgspec.Struct, frozen=True, array_like=True):
    """The common fields of all messages. `term` is normally the sender's."""

    sender: PlainNodeId
    receiver: PlainNodeId
    term: Term


class PreVote(RaftHeader, frozen=True, array_like=True, tag="pv"):
    """Asks whether the receiver would vote for the sender.

    `term` is the term that the election would have.
    """

    last_index: Index
    last_term: Term


class PreVoteReply(RaftHeader, frozen=True, array_like=True, tag="pvr"):
    """The answer to a PreVote.

    `term` is the requested Raft term if the vote is granted, otherwise the voter's own term.
    """

    granted: bool


class Vote(RaftHeader, frozen=True, array_like=True, tag="v"):
    """Asks for a vote. With `transfer` the leader has requested the election, so its lease is
    ignored.
    """

    last_index: Index
    last_term: Term
    transfer: bool = False


class VoteReply(RaftHeader, frozen=True, array_like=True, tag="vr"):
    """The answer to a Vote. It is final for this Raft term."""

    granted: bool


class AppendEntries(RaftHeader, frozen=True, array_like=True, tag="a"):
    """Append these entries after the previous one. All entries up to `commit` are committed."""

    previous_index: Index
    previous_term: Term
    commit: Index
    entries: tuple[Entry, ...] = ()


class AppendEntriesReply(RaftHeader, frozen=True, array_like=True, tag="ar"):
    """A follower's answer to AppendEntries.

    If accepted, all entries up to `index` are durable on the follower. If refused, `index` is the
    previous index that did not match.

    `hint_index` and `hint_term` name the follower's last entry that can match the leader's log. So
    the leader skips a whole conflicting term in one round trip.
    """

    accepted: bool
    index: Index
    hint_index: Index = Index(0)
    hint_term: Term = Term(0)


class Heartbeat(RaftHeader, frozen=True, array_like=True, tag="h"):
    """The Raft leader's heartbeat.

    `read_round` numbers the leadership check that linearizable reads wait for.
    """

    commit: Index
    read_round: int


class HeartbeatReply(RaftHeader, frozen=True, array_like=True, tag="hr"):
    """The answer to a Heartbeat: the sender still followed this leader in `read_round`."""

    read_round: int


class InstallSnapshot(RaftHeader, frozen=True, array_like=True, tag="s"):
    """Replaces the receiver's log, which ends before the start of the leader's log."""

    snapshot: Snapshot


class InstallSnapshotReply(RaftHeader, frozen=True, array_like=True, tag="sr"):
    """The answer to InstallSnapshot: all entries up to `index` are durable on the follower."""

    index: Index


class TimeoutNow(RaftHeader, frozen=True, array_like=True, tag="t"):
    """Start an election at once: the leader transfers its leadership to the receiver."""


LeaderMessage = AppendEntries | Heartbeat | InstallSnapshot
LeaderReply = AppendEntriesReply | HeartbeatReply | InstallSnapshotReply
VoteRequest = PreVote | Vote
AnyVoteReply = PreVoteReply | VoteReply
RaftMessage = LeaderMessage | LeaderReply | VoteRequest | AnyVoteReply | TimeoutNow

_voters_decoder = msgspec.msgpack.Decoder(Voters)
_voters_encoder = msgspec.msgpack.Encoder()


def encode_voters(voters: Voters) -> bytes:
    """The data of a `CONFIGURATION` entry."""
    return _voters_encoder.encode(voters)


def decode_voters(data: bytes) -> Voters:
    """Inverse of `encode_voters`. Raises `msgspec.MsgspecError` for other data."""
    return _voters_decoder.decode(data)

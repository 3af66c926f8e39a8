"""The interface between the core and its driver: the answers to requests, and the `Ready` batch.

A driver handles one `Ready` at a time, in this order:

    1. write in one batch: `hard_state`; `snapshot`, which replaces the whole stored log; `entries`,
       which replace all stored entries from their first index on. Make it durable if `must_sync`
    2. send `messages`, but only after step 1 is durable: they confirm what was written
    3. restore `snapshot`, apply `committed`, answer each of `reads` once its index is applied
    4. `core.advance(ready)`

The core accepts ticks, messages and proposals meanwhile. Their results are in the next `Ready`.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import msgspec

from restate_node.types.ids import PlainNodeId
from restate_node.types.raft import (
    Entry,
    HardState,
    Index,
    RaftMessage,
    RaftRole,
    Snapshot,
    Term,
    Voters,
)


@dataclass(frozen=True, slots=True)
class RestoredState:
    """The state read from the disk. The default is an empty node that waits to be added.

    A new cluster starts from the snapshot at index 0 that names its first voters.
    """

    hard_state: HardState = field(default_factory=HardState)
    snapshot: Snapshot = field(default_factory=Snapshot)
    entries: tuple[Entry, ...] = ()
    applied: Index = field(default=Index(0))
    """The last index that the state machine has applied. 0 if it was restored from the snapshot."""


class ProposalId(msgspec.Struct, frozen=True):
    """The position of a proposal in the Raft log.

    The proposal is committed if the entry committed at `index` has the Raft term `term`.
    """

    index: Index
    term: Term


class NotLeader(msgspec.Struct, frozen=True):
    """This node is not the leader: nothing was written. `leader_hint` is the leader, if known."""

    leader_hint: PlainNodeId | None


class Busy(msgspec.Struct, frozen=True):
    """The Raft leader cannot take the request now. Nothing was written; try again later."""

    reason: str


class ProposalRefused(msgspec.Struct, frozen=True):
    """The Raft leader has refused the proposal. Nothing was written, and a retry will not help."""

    reason: str


Proposal = ProposalId | NotLeader | Busy | ProposalRefused


class ReadQueued(msgspec.Struct, frozen=True):
    """The linearizable read was queued.

    A `ReadState` with the same context follows, unless this node loses leadership first.
    """


class TransferStarted(msgspec.Struct, frozen=True):
    """The transfer has started. The leader abandons it after an election timeout."""


class AddVoter(msgspec.Struct, frozen=True):
    """Add `node` as a voter. `created_at_millis` identifies its storage by its creation time."""

    node: PlainNodeId
    created_at_millis: int


class RemoveVoter(msgspec.Struct, frozen=True):
    """Remove this voter. If a storage id is given, only if the voter still has that storage."""

    node: PlainNodeId
    created_at_millis: int | None = None


VoterChange = AddVoter | RemoveVoter


class ReadState(msgspec.Struct, frozen=True):
    """The state machine can answer this read once it has applied `index`."""

    index: Index
    context: bytes


class SoftState(msgspec.Struct, frozen=True):
    """The leader as far as this replica knows. Not persisted."""

    role: RaftRole
    leader: PlainNodeId | None
    term: Term


@dataclass(frozen=True, slots=True)
class RaftStatus:
    """The state of a replica, for operators."""

    role: RaftRole
    leader: PlainNodeId | None
    term: Term
    applied: Index
    committed: Index
    first_index: Index
    last_index: Index
    snapshot_index: Index
    voters: Voters


@dataclass(frozen=True, slots=True)
class Ready:
    """One batch of work for the driver. The module's docstring gives the order."""

    hard_state: HardState | None
    snapshot: Snapshot | None
    entries: tuple[Entry, ...]
    must_sync: bool
    messages: tuple[RaftMessage, ...]
    committed: tuple[Entry, ...]
    reads: tuple[ReadState, ...]
    soft_state: SoftState | None

    @property
    def has_work(self) -> bool:
        """Whether the batch contains anything."""
        return bool(
            self.must_sync
            or self.hard_state is not None
            or self.messages
            or self.committed
            or self.reads
            or self.soft_state is not None
        )

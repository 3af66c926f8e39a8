"""The messages to metadata servers and between them.

    client  -- KvRequest ------------> any server   the leader answers, others name the leader
    voter   -- RaftEnvelope ---------> voter        one-way; a large one as RaftFragments
    voter  -- GroupRecovered -------> a voter of a group that was replaced
    standby -- JoinMetadataCluster --> the leader
    any node -- RemoveFromMetadataCluster, MetadataServerStatusRequest --> a server

A client that gets no answer sends the request again with the same `RequestId`. If the store has
executed it before, it answers from memory. Raft itself retries, so its messages need no answer.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum

import msgspec

from restate_node.types.cluster.metadata_kv import Delete, Outcome, Provision, Put, VersionedValue
from restate_node.types.ids import PlainNodeId, Version
from restate_node.types.raft import Index, RaftMessage, Term

# ---------------------------------------------------------------- clients


class ReadValue(msgspec.Struct, frozen=True, array_like=True, tag="get"):
    """A linearizable read of a key's value: it includes every write acknowledged before."""

    key: str


class ReadVersion(msgspec.Struct, frozen=True, array_like=True, tag="get-version"):
    """A linearizable read of only a key's version."""

    key: str


Operation = ReadValue | ReadVersion | Put | Delete | Provision


class KvRequest(msgspec.Struct, frozen=True, array_like=True):
    """One operation on the metadata store."""

    operation: Operation


class ValueFound(msgspec.Struct, frozen=True, array_like=True, tag="value"):
    """The answer to ReadValue. `value` is None if the key does not exist."""

    value: VersionedValue | None


class VersionFound(msgspec.Struct, frozen=True, array_like=True, tag="version"):
    """The answer to ReadVersion. `version` is None if the key does not exist."""

    version: Version | None


class Executed(msgspec.Struct, frozen=True, array_like=True, tag="executed"):
    """The command was applied, now or earlier."""

    outcome: Outcome


class LeaderHint(msgspec.Struct, frozen=True, array_like=True):
    """The node to ask instead. Its address may be known before the receiver knows the node."""

    node: PlainNodeId
    address: str | None


class NotLeaderReply(msgspec.Struct, frozen=True, array_like=True, tag="not-leading"):
    """The server is a voter but not the leader. Nothing was executed."""

    leader: LeaderHint | None


class NotVoter(msgspec.Struct, frozen=True, array_like=True, tag="not-member"):
    """The server is a standby: other servers store the metadata. Nothing was executed."""

    leader: LeaderHint | None


class NotProvisionedReply(msgspec.Struct, frozen=True, array_like=True, tag="not-founded"):
    """The server waits for the cluster to be provisioned. Nothing was executed."""


class TryAgain(msgspec.Struct, frozen=True, array_like=True, tag="again"):
    """The leader could not complete the request. Send the same request again, to any server."""

    reason: str
    maybe_executed: bool


Answer = (
    ValueFound
    | VersionFound
    | Executed
    | NotLeaderReply
    | NotVoter
    | NotProvisionedReply
    | TryAgain
)


class KvReply(msgspec.Struct, frozen=True, array_like=True):
    """The answer to a `KvRequest`."""

    answer: Answer


NOT_PROVISIONED_TEXT = "Metadata store has not been provisioned yet"
NOT_VOTER_TEXT = "Not being part of the metadata store cluster."

# ---------------------------------------------------------------- voters


class RaftRoute(msgspec.Struct, frozen=True, array_like=True):
    """Identifies the Raft storages of a message's sender and receiver.

    The receiver drops a message that is addressed to a former storage of its node.
    """

    sender: PlainNodeId
    sender_storage: int
    receiver_storage: int
    sender_address: str
    """Where to answer if the sender is not yet in the receiver's nodes configuration."""
    recovered_at_millis: int | None = None
    """The mark of the group whose entries the sender has. None if it has no entries: such a sender
    waits to be added, accepts messages of every group, and only sends replies.
    """
    receiver_generation: int = 0
    """The receiver's storage must have seen this generation of its node, or it is an older copy.
    """


class GroupRecovered(msgspec.Struct, frozen=True, array_like=True):
    """Tells the receiver that its group was recovered on other voters and no longer exists."""

    recovered_at_millis: int


class RaftEnvelope(msgspec.Struct, frozen=True, array_like=True):
    """One Raft message."""

    route: RaftRoute
    message: RaftMessage


class RaftFragment(msgspec.Struct, frozen=True, array_like=True):
    """A part of an encoded message that may exceed the size of a frame, such as a snapshot.

    The parts are sent one after the other. The answer to each part requests the next.
    """

    route: RaftRoute
    stream: int
    part: int
    parts: int
    data: bytes


class FragmentAck(msgspec.Struct, frozen=True, array_like=True):
    """Requests the next part."""


class JoinMetadataCluster(msgspec.Struct, frozen=True, array_like=True):
    """Asks to add the sender as a voter, with the storage that it created at this time."""

    node: PlainNodeId
    created_at_millis: int
    cluster_name: str
    fingerprint: int
    automatic: bool
    """True without an operator's request: accepted only once, and never after a removal.
    """
    recovered_at_millis: int | None = None
    """The mark of the group whose entries this storage has. None if it has no entries."""


class RemoveFromMetadataCluster(msgspec.Struct, frozen=True, array_like=True):
    """Remove a voter. If a storage id is given, only if the voter still has that storage."""

    node: PlainNodeId
    created_at_millis: int | None = None
    voters: tuple[PlainNodeId, ...] = ()
    """A precondition: all these nodes must still be voters."""


class VoterChangeStatus(Enum):
    """The result of a change of voters."""

    DONE = "done"
    ALREADY_VOTER = "already-member"
    NOT_A_VOTER = "not-a-member"
    NOT_LEADER = "not-leader"
    """`leader` names the leader, if it is known."""
    FORBIDDEN = "forbidden"
    """Another cluster, another storage, or a missing role. Do not retry unchanged."""
    REFUSED = "refused"
    """Not possible in the current state of the cluster."""
    TRY_LATER = "try-later"


class ChangeReply(msgspec.Struct, frozen=True, array_like=True):
    """The answer to a change of voters. `reason` is for operators."""

    verdict: VoterChangeStatus
    reason: str = ""
    leader: LeaderHint | None = None


class MetadataServerStatusRequest(msgspec.Struct, frozen=True, array_like=True):
    """Asks a metadata server for its status."""


class MetadataServerPhase(Enum):
    """The current state of a metadata server."""

    STARTING_UP = "starting-up"
    AWAITING_PROVISIONING = "awaiting-provisioning"
    STANDBY = "standby"
    MEMBER = "member"


class MetadataServerStatus(msgspec.Struct, frozen=True, array_like=True):
    """The status of a metadata server, for operators. Without membership the numbers are 0."""

    phase: MetadataServerPhase
    storage: int = 0
    leader: PlainNodeId | None = None
    voters_version: Version = Version(0)
    voters: Mapping[PlainNodeId, int] = {}
    term: Term = Term(0)
    applied: Index = Index(0)
    committed: Index = Index(0)
    first_index: Index = Index(0)
    last_index: Index = Index(0)
    snapshot_index: Index = Index(0)
    snapshot_bytes: int = 0
    stalled: tuple[PlainNodeId, ...] = ()
    """The followers that answer this leader, but stay behind."""
    recovered_at_millis: int = 0
    """When its group was recovered from one voter, if it was."""

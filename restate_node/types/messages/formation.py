"""The messages with which nodes find each other while they look for their cluster.

    starting node ── DiscoverPeer ──▶ every address that it knows ──▶ DiscoverPeerReply

Both messages identify the sender and its relation to the cluster. So one question makes two nodes
known to each other, although only one of them had the other's address. The answer also names the
other nodes that the sender knows: two nodes that both know a third one find each other.
"""

from __future__ import annotations

from enum import IntEnum

import msgspec


class FormationState(IntEnum):
    """A node's state in the formation of a cluster. A higher state has precedence to provision."""

    LOOKING = 0
    """The node knows no cluster, and provisions none."""
    CANDIDATE = 1
    """The node provisions the cluster by itself (`auto-provision`), unless another has
    precedence."""
    ORDERED = 2
    """An operator has asked the node to provision the cluster."""
    FOUNDING = 3
    """The node is provisioning the cluster, and nothing stops it any more."""
    JOINED = 4
    """The node belongs to a cluster, or its data does."""


class PeerInfo(msgspec.Struct, frozen=True, array_like=True):
    """The identity and formation state that a node reports during discovery.

    New fields are appended with a default.
    """

    process: int
    """A random number that identifies the process: several addresses may lead to one node."""
    name: str
    address: str
    """The advertised address."""
    standing: FormationState
    servers: tuple[str, ...] = ()
    """The addresses of the metadata servers, if the sender has joined."""
    change: int = 0
    """Counts the changes of the node's state, because an old answer may arrive after a newer
    question."""
    awaits_operator: bool = False
    """Whether the node has the role admin, and its `auto-provision` is off."""


class DiscoverPeer(msgspec.Struct, frozen=True, array_like=True):
    """Sends this node's `PeerInfo` to a peer, and asks for the peer's."""

    me: PeerInfo


class DiscoverPeerReply(msgspec.Struct, frozen=True, array_like=True):
    """The answer to DiscoverPeer."""

    me: PeerInfo
    others: tuple[PeerInfo, ...] = ()


class CheckAddress(msgspec.Struct, frozen=True, array_like=True):
    """Asks a node to connect to the sender at the address that it wants to advertise."""

    process: int
    name: str
    address: str


class AddressChecked(msgspec.Struct, frozen=True, array_like=True):
    """The answer to CheckAddress. `problem` is None if the sender was reached at its address."""

    problem: str | None = None

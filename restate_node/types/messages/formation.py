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
    """A node's relation to the cluster. When a cluster is founded, a higher standing has
    precedence.
    """

    LOOKING = 0
    """It knows no cluster and founds none."""
    CANDIDATE = 1
    """It founds the cluster by itself (`auto-provision`) unless another node has precedence."""
    ORDERED = 2
    """An operator has asked it to found the cluster."""
    FOUNDING = 3
    """It is founding the cluster, and nothing stops it any more."""
    JOINED = 4
    """It belongs to a cluster, or its data does."""


class PeerInfo(msgspec.Struct, frozen=True, array_like=True):
    """How a process introduces itself. New fields are appended with a default."""

    process: int
    """A random number that identifies the process: several addresses may lead to one node."""
    name: str
    address: str
    """The advertised address."""
    standing: FormationState
    servers: tuple[str, ...] = ()
    """The addresses of the metadata servers, if the sender has joined."""
    change: int = 0
    """Counts the changes of its standing, because an old answer may arrive after a newer question.
    """
    awaits_operator: bool = False
    """It has the role admin, and its `auto-provision` is off."""


class DiscoverPeer(msgspec.Struct, frozen=True, array_like=True):
    """Asks a node for its introduction."""

    me: PeerInfo


class DiscoverPeerReply(msgspec.Struct, frozen=True, array_like=True):
    """The answer."""

    me: PeerInfo
    others: tuple[PeerInfo, ...] = ()


class CheckAddress(msgspec.Struct, frozen=True, array_like=True):
    """Asks a node to connect to the sender at the address that it wants to advertise."""

    process: int
    name: str
    address: str


class AddressChecked(msgspec.Struct, frozen=True, array_like=True):
    """The answer. `problem` is None if that process has answered there."""

    problem: str | None = None

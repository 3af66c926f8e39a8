"""The fabric's interface to the metadata of the cluster.

The fabric carries the frames with which nodes exchange metadata, so it cannot import the layer that
keeps it. That layer implements this interface.
"""

from __future__ import annotations

from typing import Protocol

from restate_node.protocol.handshake import Identity
from restate_node.types.cluster.metadata import MetadataVersions
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.fabric import Peer


class Directory(Protocol):
    """The names, addresses and versions that this node knows."""

    def identity(self) -> Identity:
        """The identity of this node. It changes when the node joins."""
        ...

    def address_of(self, node: PlainNodeId) -> str | None:
        """The advertised address. None for an unknown or removed node."""
        ...

    def name_of(self, node: PlainNodeId) -> str | None:
        """The node's name. None for an unknown or removed node."""
        ...

    def is_node_address(self, address: str) -> bool:
        """Whether a node advertises this address."""
        ...

    def generation_of(self, node: PlainNodeId) -> int:
        """The newest known generation. 0 for an unknown node."""
        ...

    def versions(self) -> MetadataVersions:
        """The versions of this node's metadata. Every frame contains them."""
        ...

    def observed(self, peer: Peer, versions: MetadataVersions) -> None:
        """Report that a peer has newer or different metadata versions.

        Called when the peer's versions change, not for every frame.
        """
        ...

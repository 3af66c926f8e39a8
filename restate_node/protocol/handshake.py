"""Decides whether two nodes that connect may talk to each other.

An address does not identify a node: ports are reused and disks are copied. So nodes compare the
name of the cluster, its fingerprint (random, created at provisioning, because two clusters may have
the same name), and the generation. A process must be rejected if a newer generation of the same
node exists.

Each node speaks a range of protocol versions. The connecting node sends its range, and the other
one answers with the newest version that both speak. If there is none, it names the release to use.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from restate_node.types.ids import GenerationalNodeId, PlainNodeId
from restate_node.types.messages.fabric import (
    PROTOCOL_VERSION,
    PROTOCOL_VERSION_MIN,
    HandshakeRejected,
    Hello,
    Welcome,
)
from restate_node.version import __version__

KnownGeneration = Callable[[PlainNodeId], int]
"""Returns the newest known generation of a node, or 0 if the node is unknown."""


class Identity(msgspec.Struct, frozen=True):
    """The identity of this process. `node` is None before joining, `fingerprint` is 0 while
    unknown.
    """

    cluster_name: str
    fingerprint: int
    node: GenerationalNodeId | None


def hello(me: Identity, lane: int, address: str = "", callee: str | None = None) -> Hello:
    """The first message of a connecting node."""
    return Hello(
        PROTOCOL_VERSION_MIN,
        me.cluster_name,
        me.fingerprint,
        me.node,
        lane,
        newest_protocol_version=PROTOCOL_VERSION,
        address=address,
        callee=callee,
    )


def answer(
    me: Identity, greeting: Hello, known_generation: KnownGeneration
) -> Welcome | HandshakeRejected:
    """Accept or reject the Hello of a connecting node."""
    reason = (
        _no_common_version(greeting.protocol_version, greeting.newest_protocol_version)
        or _other_cluster(me, greeting.cluster_name, greeting.fingerprint)
        or _outdated(greeting.node, known_generation)
        or _impostor(me, greeting.node)
    )
    if reason is not None:
        return HandshakeRejected(reason)
    common = min(PROTOCOL_VERSION, greeting.newest_protocol_version)
    return Welcome(common, me.fingerprint, me.node)


def objection(
    me: Identity, welcome: Welcome, expected: PlainNodeId | None, known_generation: KnownGeneration
) -> str | None:
    """Why the connecting node closes the connection. None if it accepts the other node."""
    reason = (
        _no_common_version(welcome.protocol_version, welcome.protocol_version)
        or _other_cluster(me, me.cluster_name, welcome.fingerprint)
        or _outdated(welcome.node, known_generation)
    )
    if reason is not None:
        return reason
    if expected is not None and welcome.node is not None and welcome.node.id != expected:
        return f"expected node N{expected} at this address, found {welcome.node}"
    return None


def _no_common_version(oldest: int, newest: int) -> str | None:
    """Why this node cannot talk to a peer with the protocol versions `oldest` to `newest`.

    None if they have a version in common.
    """
    if newest < PROTOCOL_VERSION_MIN:
        return (
            f"protocol version {newest} is too old for this cluster: start restate-node "
            f"{__version__} or newer"
        )
    if oldest > PROTOCOL_VERSION:
        return (
            f"protocol version {oldest} is not known to restate-node {__version__}: start the "
            "release of the other node on both"
        )
    return None


def _other_cluster(me: Identity, name: str, fingerprint: int) -> str | None:
    if name != me.cluster_name:
        return f"cluster name mismatch: this is a node of '{me.cluster_name}', not of '{name}'"
    if fingerprint and me.fingerprint and fingerprint != me.fingerprint:
        return (
            f"cluster fingerprint mismatch: a different cluster of the same name '{name}'; "
            "check the addresses, or remove the data directory of the node that does not belong"
        )
    return None


def _outdated(node: GenerationalNodeId | None, known_generation: KnownGeneration) -> str | None:
    if node is None:
        return None
    known = known_generation(node.id)
    if node.generation < known:
        return f"{node} has been replaced by generation {known} of the same node"
    return None


def _impostor(me: Identity, node: GenerationalNodeId | None) -> str | None:
    """Reject another process that uses this node's id. A node may connect to itself, through an
    address that it does not recognize as its own.
    """
    if me.node is not None and node is not None and node.id == me.node.id and node != me.node:
        return f"{node} has the id of this node, {me.node}: give one of them another node-name"
    return None

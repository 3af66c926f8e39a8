"""The effects of a failure detector; `cluster.membership` carries them out."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypeAlias

import msgspec

from restate_node.types.ids import GenerationalNodeId, PartitionId, PlainNodeId
from restate_node.types.messages.gossip import BrokenLink, Gossip, Leadership, NodeLiveness


class SendGossip(msgspec.Struct, frozen=True):
    """Send to these peers, without an answer."""

    peers: Sequence[PlainNodeId]
    gossip: Gossip


class RequestGossip(msgspec.Struct, frozen=True):
    """Send to these peers, and pass their answers to `received`."""

    peers: Sequence[PlainNodeId]
    gossip: Gossip


class Probe(msgspec.Struct, frozen=True):
    """Test the direct links to these peers."""

    peers: Sequence[PlainNodeId]


class ProbeLarge(msgspec.Struct, frozen=True):
    """Test the direct links to these peers with packets of full size."""

    peers: Sequence[PlainNodeId]


class ProbeDetours(msgspec.Struct, frozen=True):
    """Connect to each of these peers through its third node, and pass a success to
    `detour_opened`.
    """

    detours: Mapping[PlainNodeId, PlainNodeId]


class LinksChanged(msgspec.Struct, frozen=True):
    """The broken links of all living nodes, and the peers that this node cannot call at all."""

    broken: tuple[BrokenLink, ...] = ()
    out_of_reach: frozenset[PlainNodeId] = frozenset()


class StatesChanged(msgspec.Struct, frozen=True):
    """The state of every node, this node included. `alive` lists the living generations."""

    states: Mapping[PlainNodeId, NodeLiveness]
    alive: frozenset[GenerationalNodeId]
    demoted: frozenset[PlainNodeId] = frozenset()


class LeadersChanged(msgspec.Struct, frozen=True):
    """Every leadership that is known."""

    leaders: Mapping[PartitionId, Leadership]


Effect: TypeAlias = (
    SendGossip
    | RequestGossip
    | Probe
    | ProbeLarge
    | ProbeDetours
    | LinksChanged
    | StatesChanged
    | LeadersChanged
)

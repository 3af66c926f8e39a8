"""The effects of a failure detector; `cluster.membership` carries them out."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TypeAlias

from restate_node.types.ids import GenerationalNodeId, PartitionId, PlainNodeId
from restate_node.types.messages.gossip import BrokenLink, Gossip, Leadership, NodeLiveness


@dataclass(frozen=True, slots=True)
class Send:
    """Send to these peers, without an answer."""

    peers: Sequence[PlainNodeId]
    gossip: Gossip


@dataclass(frozen=True, slots=True)
class Ask:
    """Send to these peers, and pass their answers to `received`."""

    peers: Sequence[PlainNodeId]
    gossip: Gossip


@dataclass(frozen=True, slots=True)
class Probe:
    """Test the direct links to these peers."""

    peers: Sequence[PlainNodeId]


@dataclass(frozen=True, slots=True)
class LinksChanged:
    """The broken links of all living members, and the peers that this node cannot call at all."""

    broken: tuple[BrokenLink, ...] = ()
    out_of_reach: frozenset[PlainNodeId] = frozenset()


@dataclass(frozen=True, slots=True)
class StatesChanged:
    """The state of every member, this node included. `alive` lists the living generations."""

    states: Mapping[PlainNodeId, NodeLiveness]
    alive: frozenset[GenerationalNodeId]


@dataclass(frozen=True, slots=True)
class LeadersChanged:
    """Every leadership that is known."""

    leaders: Mapping[PartitionId, Leadership]


Effect: TypeAlias = Send | Ask | Probe | LinksChanged | StatesChanged | LeadersChanged

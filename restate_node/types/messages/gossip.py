"""The messages with which nodes exchange which nodes are alive and which node leads a partition.

The *instance* of a node is its generation and the start time of its process. Its *beat* is a number
that the node increases with every tick. The triple (generation, start, beat) only increases. So a
node merges two views by taking the greater triple, whatever the order, path or delay of the
messages. An age ("heard 300 ms ago") would be wrong after several hops, because each hop omits the
time in the network.
"""

from __future__ import annotations

from enum import Enum, IntEnum

import msgspec

from restate_node.types.ids import GenerationalNodeId, LeaderEpoch, PartitionId, PlainNodeId
from restate_node.types.messages import Message


class NodeLiveness(Enum):
    """The state of a node from the view of another node."""

    ALIVE = "alive"
    SUSPECT = "suspect"
    """Not heard of yet, not ready yet, or recently dead and on probation. Gets no new work."""
    DEAD = "dead"
    FAILING_OVER = "failing-over"
    """Still runs, but will stop soon or is demoted. Placement treats it as dead."""


class LifecyclePhase(IntEnum):
    """The progress of a process, as it reports itself. It never moves back."""

    STARTING = 1
    READY = 2
    FAILING_OVER = 3


class BrokenLink(Message, frozen=True):
    """`source` gets no answers of `target`, although both are alive."""

    source: PlainNodeId
    target: PlainNodeId
    through: PlainNodeId | None
    """The node that relays the calls. None if no node reaches both."""


class Heartbeat(Message, frozen=True):
    """The latest known heartbeat of a node. Its process started at `instance_ts`, in Unix ms."""

    node: GenerationalNodeId
    instance_ts: int
    beat: int
    phase: LifecyclePhase
    broken_links: tuple[BrokenLink, ...] = ()
    """The broken links that begin at the node. With its beat, they reach their other end, too."""
    is_demoted: bool = False
    """Whether broken links separate the node from the majority."""


class Leadership(Message, frozen=True):
    """The leader of a partition since this epoch. A higher epoch replaces a lower one."""

    partition: PartitionId
    epoch: LeaderEpoch
    node: GenerationalNodeId
    has_ended: bool = False
    """Whether the node no longer leads. Within one epoch, this replaces the announcement."""


class DiskReport(Message, frozen=True):
    """A node's disk write latency, and whether it finds the disk failing.

    `protocol.disk_health` decides that.
    """

    delay_ms: int = 0
    is_failing: bool = False


class NodesByDiskHealth(msgspec.Struct, frozen=True):
    """The living nodes, divided by the health of their disks.

    A node that reports no health is in neither set.
    """

    sound: frozenset[PlainNodeId] = frozenset()
    failing: frozenset[PlainNodeId] = frozenset()


class Gossip(Message, frozen=True):
    """A one-way message with the sender's heartbeat, and its view of nodes and leaders.

    `leaderships` has the new ones, or a part of all. `lonely` means that the sender hears no other
    node and has stopped its heartbeats. The message then proves only one direction of the network.
    """

    sender: Heartbeat
    sent_at_ms: int
    lonely: bool
    nodes: tuple[Heartbeat, ...]
    leaderships: tuple[Leadership, ...] = ()
    disk_is_full: bool = False
    """Whether the sender's disk is full."""
    disk: DiskReport | None = None
    """The health of the sender's disk. None from a node that is starting."""
    needs_trim: bool = False
    """Whether the sender's log store will soon fill its disk."""


class GossipRequest(Message, frozen=True):
    """Contains the sender's gossip and asks for the receiver's. A node gets its first view this
    way.
    """

    gossip: Gossip

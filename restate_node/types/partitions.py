"""Partitions: their keys, logs, replicas and leaders.

The partition table divides the 64-bit key space and is written once. Each partition has *epoch
metadata* for everything that changes: its replica set, its leader and epoch, and the policies of
operators.

    current --reconfigure--> current + next --complete--> (next becomes) current
    epoch   --claim_leadership--> epoch + 1

Invariants: key ranges do not overlap. Every transition increases the version by one. The epoch
never decreases. The version of a replica set is larger than that of its predecessor.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from itertools import pairwise
from types import MappingProxyType
from typing import TypeAlias

from restate_node.types.ids import (
    GenerationalNodeId,
    LeaderEpoch,
    LogId,
    PartitionId,
    PlainNodeId,
    Version,
)
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import NodeLocation

PARTITION_KEY_MAX = (1 << 64) - 1
PARTITIONS_MAX = (1 << 16) - 1
FIRST_VERSION = Version(1)
NO_EPOCH = LeaderEpoch(0)
"""The epoch before the first leader."""


@dataclass(frozen=True, slots=True)
class KeyRange:
    """The partition keys from `start` to `end`, inclusive."""

    start: int
    end: int

    def __post_init__(self) -> None:
        if not 0 <= self.start <= self.end <= PARTITION_KEY_MAX:
            raise ValueError(f"{self.start}..={self.end} is not a range of 64-bit keys")

    def __contains__(self, key: int) -> bool:
        return self.start <= key <= self.end


@dataclass(frozen=True, slots=True)
class Partition:
    """A part of the key space, and the log that orders its commands."""

    id: PartitionId
    log_id: LogId
    key_range: KeyRange
    cf_name: str | None = None
    db_name: str | None = None


@dataclass(frozen=True, slots=True)
class PartitionTable:
    """All partitions at one version. Replication None means on every worker node."""

    version: Version
    partitions: Mapping[PartitionId, Partition] = field(
        default_factory=lambda: MappingProxyType({})
    )
    replication: ReplicationProperty | None = field(default=ReplicationProperty.of_nodes(1))
    origin: bytes | None = field(default=None, repr=False, compare=False)
    """The original bytes, which preserve the fields of newer releases (`wire.storage_codec`)."""
    has_default_replication: bool = False
    """Whether nobody has chosen the replication, so that the cluster may raise it."""
    _by_start: tuple[Partition, ...] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        ordered = sorted(self.partitions.values(), key=lambda p: p.key_range.start)
        for former, latter in pairwise(ordered):
            if latter.key_range.start <= former.key_range.end:
                raise ValueError(f"the keys of partitions {former.id} and {latter.id} overlap")
        object.__setattr__(self, "_by_start", tuple(ordered))

    @staticmethod
    def equal_ranges(
        count: int,
        replication: ReplicationProperty | None = None,
        version: Version = FIRST_VERSION,
    ) -> PartitionTable:
        """Divide the key space evenly. The first partitions get the remainder."""
        if not 1 <= count <= PARTITIONS_MAX:
            raise ValueError(f"{count} partitions requested; use 1 to {PARTITIONS_MAX}")
        partitions = {
            PartitionId(i): Partition(PartitionId(i), LogId(i), key_range)
            for i, key_range in enumerate(_equal_key_ranges(count))
        }
        return PartitionTable(version, partitions, replication)

    def partition_of(self, key: int) -> Partition | None:
        """The partition that owns a key. None only if the table does not cover it."""
        position = bisect_right(self._by_start, key, key=lambda p: p.key_range.start)
        if not position:
            return None
        candidate = self._by_start[position - 1]
        return candidate if key in candidate.key_range else None


def _equal_key_ranges(count: int) -> list[KeyRange]:
    size, larger = divmod(PARTITION_KEY_MAX + 1, count)
    starts = [i * size + min(i, larger) for i in range(count + 1)]
    return [KeyRange(start, following - 1) for start, following in pairwise(starts)]


@dataclass(frozen=True, slots=True)
class ReplicaSetConfiguration:
    """The nodes that run a partition. Version 0 is a placeholder before the first placement."""

    version: Version
    replication: ReplicationProperty
    replica_set: tuple[PlainNodeId, ...]
    modified_at: int
    context: Mapping[str, str] = field(default_factory=lambda: MappingProxyType({}))

    @property
    def is_valid(self) -> bool:
        """Whether the partition has been placed."""
        return self.version > 0 and bool(self.replica_set)


@dataclass(frozen=True, slots=True)
class NodeAffinity:
    """Lead the partition on this node if possible."""

    node: PlainNodeId


@dataclass(frozen=True, slots=True)
class LocationAffinity:
    """Lead the partition on a node at this location if possible."""

    location: NodeLocation


LeaderAffinity: TypeAlias = NodeAffinity | LocationAffinity


@dataclass(frozen=True, slots=True)
class LeadershipPolicy:
    """The operator's policy for the leader: where it should be, and whether it may move."""

    affinity: LeaderAffinity | None = None
    freeze_reason: str | None = None

    @property
    def is_frozen(self) -> bool:
        return self.freeze_reason is not None


@dataclass(frozen=True, slots=True)
class PlacementPolicy:
    """Whether the replica set may change."""

    freeze_reason: str | None = None

    @property
    def is_frozen(self) -> bool:
        return self.freeze_reason is not None


@dataclass(frozen=True, slots=True)
class EpochMetadata:
    """The leader, epoch and replica sets of one partition."""

    version: Version
    epoch: LeaderEpoch = NO_EPOCH
    leader: GenerationalNodeId | None = None
    current: ReplicaSetConfiguration | None = None
    next: ReplicaSetConfiguration | None = None
    leadership_policy: LeadershipPolicy = LeadershipPolicy()
    placement_policy: PlacementPolicy = PlacementPolicy()
    origin: bytes | None = field(default=None, repr=False, compare=False)
    """The original bytes, which preserve the fields of newer releases (`wire.storage_codec`)."""

    @property
    def placed(self) -> ReplicaSetConfiguration | None:
        """The current replica set. None before the first placement."""
        current = self.current
        return current if current is not None and current.is_valid else None

    @property
    def replicas(self) -> frozenset[PlainNodeId]:
        """Every node that runs a processor of the partition: current and next replicas."""
        sets = [s.replica_set for s in (self.current, self.next) if s is not None]
        return frozenset(node for replica_set in sets for node in replica_set)

    def claim_leadership(self, node: GenerationalNodeId) -> EpochMetadata:
        """Start the next epoch with this node as leader."""
        return replace(self._bumped(), epoch=LeaderEpoch(self.epoch + 1), leader=node)

    def set_initial_current(
        self,
        replication: ReplicationProperty,
        replica_set: tuple[PlainNodeId, ...],
        now_ms: int,
    ) -> EpochMetadata:
        """Set the first replica set. Its version is that of the object."""
        assert self.placed is None, "the partition is already placed: reconfigure it"
        bumped = self._bumped()
        current = ReplicaSetConfiguration(bumped.version, replication, replica_set, now_ms)
        return replace(bumped, current=current, next=None)

    def reconfigure(
        self,
        replication: ReplicationProperty,
        replica_set: tuple[PlainNodeId, ...],
        now_ms: int,
    ) -> EpochMetadata:
        """Begin the move to another replica set, or change its target."""
        assert self.current is not None, "no current replica set: set the initial one"
        before = self.next or self.current
        version = Version(before.version + 1)
        following = ReplicaSetConfiguration(version, replication, replica_set, now_ms)
        return replace(self._bumped(), next=following)

    def complete(self) -> EpochMetadata:
        """Complete the move: the next replica set becomes the current one."""
        assert self.next is not None, "no reconfiguration is in progress"
        return replace(self._bumped(), current=self.next, next=None)

    def with_leadership_policy(self, policy: LeadershipPolicy) -> EpochMetadata:
        """Pin or release the leader."""
        return replace(self._bumped(), leadership_policy=policy)

    def with_placement_policy(self, policy: PlacementPolicy) -> EpochMetadata:
        """Pin or release the replica set."""
        return replace(self._bumped(), placement_policy=policy)

    def _bumped(self) -> EpochMetadata:
        return replace(self, version=Version(self.version + 1))

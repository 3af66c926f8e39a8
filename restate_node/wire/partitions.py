"""The partition table and the epoch metadata of a partition as bytes.

A partition's log is written as null when it has the partition's own number. Replication is a number
when only nodes count (`{"limit": 2}`), a text when zones or regions do, and `"everywhere"` in
tables of old clusters. Empty policies are left out; the epoch of very old objects is their version.
"""

from __future__ import annotations

from typing import Literal

import msgspec
from msgspec import UNSET, UnsetType

from restate_node.types.ids import GenerationalNodeId, LeaderEpoch, LogId, PartitionId, Version
from restate_node.types.log.replication import LocationScope, ReplicationProperty
from restate_node.types.nodes import NodeLocation
from restate_node.types.partitions import (
    EpochMetadata,
    KeyRange,
    LeaderAffinity,
    LeadershipPolicy,
    LocationAffinity,
    NodeAffinity,
    Partition,
    PartitionTable,
    PlacementPolicy,
    ReplicaSetConfiguration,
)
from restate_node.wire.storage_codec import U16, U32, U63, NodeNumber, decode_object, encode_changed


class _Partition(msgspec.Struct):
    key_range: KeyRange
    log_id: U32 | None = None
    db_name: str | None = None
    cf_name: str | None = None


class _Limit(msgspec.Struct):
    limit: int | str | dict[LocationScope, int]


class _PartitionTable(msgspec.Struct):
    version: U32
    num_partitions: int
    partitions: list[tuple[U16, _Partition]]
    replication: Literal["everywhere"] | _Limit = "everywhere"
    has_default_replication: bool | UnsetType = UNSET


class _ReplicaSet(msgspec.Struct):
    version: U32
    replication: str
    replica_set: tuple[NodeNumber, ...]
    modified_at: U63 = 0
    context: dict[str, str] = msgspec.field(default_factory=dict[str, str])


class _Leader(msgspec.Struct):
    partition_id: U16
    node_id: tuple[NodeNumber, U32]


class _Affinity(msgspec.Struct):
    node: NodeNumber | UnsetType = msgspec.field(name="Node", default=UNSET)
    location: str | UnsetType = msgspec.field(name="Location", default=UNSET)


class _Freeze(msgspec.Struct):
    reason: str = ""


class _LeadershipPolicy(msgspec.Struct):
    affinity: _Affinity | UnsetType | None = UNSET
    freeze: _Freeze | UnsetType | None = UNSET


class _PlacementPolicy(msgspec.Struct):
    freeze: _Freeze | UnsetType | None = UNSET


class _EpochMetadata(msgspec.Struct):
    version: U32
    leader_metadata: _Leader | None = None
    epoch: U63 | None = None
    current: _ReplicaSet | None = None
    next: _ReplicaSet | None = None
    leadership_policy: _LeadershipPolicy | UnsetType | None = UNSET
    placement_policy: _PlacementPolicy | UnsetType | None = UNSET


def decode_partition_table(data: bytes) -> PartitionTable:
    """Decode a JSON or flexbuffers frame. Raises CodecError."""
    return decode_object(data, _PartitionTable, lambda shape: _build_table(shape, data))


def encode_partition_table(table: PartitionTable) -> bytes:
    """Encode as a JSON frame, with the unknown fields of its origin."""
    ordered = sorted(table.partitions.values(), key=lambda partition: partition.id)
    return encode_changed(
        _PartitionTable(
            version=table.version,
            num_partitions=len(ordered),
            partitions=[(partition.id, _partition_shape(partition)) for partition in ordered],
            replication=_replication_shape(table.replication),
            has_default_replication=table.has_default_replication or UNSET,
        ),
        table.origin,
    )


def decode_epoch_metadata(data: bytes) -> EpochMetadata:
    """Decode a JSON or flexbuffers frame. Raises CodecError."""
    return decode_object(data, _EpochMetadata, lambda shape: _build_epoch_metadata(shape, data))


def encode_epoch_metadata(metadata: EpochMetadata, partition: PartitionId) -> bytes:
    """Encode a partition's epoch metadata as a JSON frame.

    The partition's number is repeated beside the leader.
    """
    leader, policy = metadata.leader, metadata.leadership_policy
    leadership = _LeadershipPolicy(
        _affinity_shape(policy.affinity), _freeze_shape(policy.freeze_reason)
    )
    placement = _PlacementPolicy(_freeze_shape(metadata.placement_policy.freeze_reason))
    return encode_changed(
        _EpochMetadata(
            version=metadata.version,
            leader_metadata=leader and _Leader(partition, (leader.id, leader.generation)),
            epoch=metadata.epoch,
            current=_replica_set_shape(metadata.current),
            next=_replica_set_shape(metadata.next),
            leadership_policy=UNSET if leadership == _LeadershipPolicy() else leadership,
            placement_policy=UNSET if placement == _PlacementPolicy() else placement,
        ),
        metadata.origin,
    )


def _build_table(shape: _PartitionTable, origin: bytes) -> PartitionTable:
    if shape.num_partitions != len(shape.partitions):
        raise ValueError(
            f"{shape.num_partitions} partitions announced, {len(shape.partitions)} listed"
        )
    partitions = {
        PartitionId(number): _build_partition(PartitionId(number), partition)
        for number, partition in shape.partitions
    }
    replication = _build_replication(shape.replication)
    is_default = shape.has_default_replication is True
    return PartitionTable(Version(shape.version), partitions, replication, origin, is_default)


def _build_partition(number: PartitionId, shape: _Partition) -> Partition:
    log = LogId(number if shape.log_id is None else shape.log_id)
    return Partition(number, log, shape.key_range, cf_name=shape.cf_name, db_name=shape.db_name)


def _partition_shape(partition: Partition) -> _Partition:
    log = None if partition.log_id == partition.id else partition.log_id
    return _Partition(partition.key_range, log, partition.db_name, partition.cf_name)


def _build_replication(shape: Literal["everywhere"] | _Limit) -> ReplicationProperty | None:
    if not isinstance(shape, _Limit):
        return None
    match shape.limit:
        case int() as copies:
            return ReplicationProperty.of_nodes(copies)
        case str() as text:
            return ReplicationProperty.parse(text)
        case dict() as factors:
            return ReplicationProperty.of(factors)


def _replication_shape(
    replication: ReplicationProperty | None,
) -> Literal["everywhere"] | _Limit:
    if replication is None:
        return "everywhere"
    node_only = replication.scopes == frozenset((LocationScope.NODE,))
    return _Limit(replication.copies if node_only else str(replication))


def _build_epoch_metadata(shape: _EpochMetadata, origin: bytes) -> EpochMetadata:
    epoch = shape.version if shape.epoch is None else shape.epoch
    leadership = shape.leadership_policy or _LeadershipPolicy()
    placement = shape.placement_policy or _PlacementPolicy()
    return EpochMetadata(
        version=Version(shape.version),
        epoch=LeaderEpoch(epoch),
        leader=shape.leader_metadata and GenerationalNodeId(*shape.leader_metadata.node_id),
        current=_build_replica_set(shape.current),
        next=_build_replica_set(shape.next),
        leadership_policy=LeadershipPolicy(
            _build_affinity(leadership.affinity), _freeze_reason(leadership.freeze)
        ),
        placement_policy=PlacementPolicy(_freeze_reason(placement.freeze)),
        origin=origin,
    )


def _build_replica_set(shape: _ReplicaSet | None) -> ReplicaSetConfiguration | None:
    if shape is None:
        return None
    return ReplicaSetConfiguration(
        version=Version(shape.version),
        replication=ReplicationProperty.parse(shape.replication),
        replica_set=shape.replica_set,
        modified_at=shape.modified_at,
        context=shape.context,
    )


def _replica_set_shape(replica_set: ReplicaSetConfiguration | None) -> _ReplicaSet | None:
    if replica_set is None:
        return None
    return _ReplicaSet(
        version=replica_set.version,
        replication=str(replica_set.replication),
        replica_set=replica_set.replica_set,
        modified_at=replica_set.modified_at,
        context=dict(replica_set.context),
    )


def _build_affinity(shape: _Affinity | UnsetType | None) -> LeaderAffinity | None:
    if not isinstance(shape, _Affinity):
        return None
    if not isinstance(shape.node, UnsetType):
        return NodeAffinity(shape.node)
    if not isinstance(shape.location, UnsetType):
        return LocationAffinity(NodeLocation.parse(shape.location))
    raise ValueError("a leader affinity names neither Node nor Location")


def _freeze_reason(shape: _Freeze | UnsetType | None) -> str | None:
    return shape.reason if isinstance(shape, _Freeze) else None


def _affinity_shape(affinity: LeaderAffinity | None) -> _Affinity | UnsetType:
    match affinity:
        case None:
            return UNSET
        case NodeAffinity(node):
            return _Affinity(node=node)
        case LocationAffinity(location):
            return _Affinity(location=str(location))


def _freeze_shape(reason: str | None) -> _Freeze | UnsetType:
    return UNSET if reason is None else _Freeze(reason)

import datetime

from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from restate_node.wire.pb import common_pb2 as _common_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RunMode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    RM_UNKNOWN: _ClassVar[RunMode]
    LEADER: _ClassVar[RunMode]
    FOLLOWER: _ClassVar[RunMode]

class DetailedRunMode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DRM_UNKNOWN: _ClassVar[DetailedRunMode]
    DRM_CANDIDATE: _ClassVar[DetailedRunMode]
    DRM_FOLLOWER: _ClassVar[DetailedRunMode]
    DRM_BECOMING_LEADER: _ClassVar[DetailedRunMode]
    DRM_LEADER: _ClassVar[DetailedRunMode]

class ReplayStatus(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    RS_UNKNOWN: _ClassVar[ReplayStatus]
    STARTING: _ClassVar[ReplayStatus]
    ACTIVE: _ClassVar[ReplayStatus]
    CATCHING_UP: _ClassVar[ReplayStatus]

class BrokenReason(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    BR_NOT_BROKEN: _ClassVar[BrokenReason]
    BR_AHEAD_OF_LOG: _ClassVar[BrokenReason]
RM_UNKNOWN: RunMode
LEADER: RunMode
FOLLOWER: RunMode
DRM_UNKNOWN: DetailedRunMode
DRM_CANDIDATE: DetailedRunMode
DRM_FOLLOWER: DetailedRunMode
DRM_BECOMING_LEADER: DetailedRunMode
DRM_LEADER: DetailedRunMode
RS_UNKNOWN: ReplayStatus
STARTING: ReplayStatus
ACTIVE: ReplayStatus
CATCHING_UP: ReplayStatus
BR_NOT_BROKEN: BrokenReason
BR_AHEAD_OF_LOG: BrokenReason

class ClusterState(_message.Message):
    __slots__ = ("last_refreshed", "nodes_config_version", "partition_table_version", "nodes", "logs_metadata_version")
    class NodesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: NodeState
        def __init__(self, key: _Optional[int] = ..., value: _Optional[_Union[NodeState, _Mapping]] = ...) -> None: ...
    LAST_REFRESHED_FIELD_NUMBER: _ClassVar[int]
    NODES_CONFIG_VERSION_FIELD_NUMBER: _ClassVar[int]
    PARTITION_TABLE_VERSION_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    LOGS_METADATA_VERSION_FIELD_NUMBER: _ClassVar[int]
    last_refreshed: _duration_pb2.Duration
    nodes_config_version: _common_pb2.Version
    partition_table_version: _common_pb2.Version
    nodes: _containers.MessageMap[int, NodeState]
    logs_metadata_version: _common_pb2.Version
    def __init__(self, last_refreshed: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., nodes_config_version: _Optional[_Union[_common_pb2.Version, _Mapping]] = ..., partition_table_version: _Optional[_Union[_common_pb2.Version, _Mapping]] = ..., nodes: _Optional[_Mapping[int, NodeState]] = ..., logs_metadata_version: _Optional[_Union[_common_pb2.Version, _Mapping]] = ...) -> None: ...

class NodeState(_message.Message):
    __slots__ = ("alive", "dead")
    ALIVE_FIELD_NUMBER: _ClassVar[int]
    DEAD_FIELD_NUMBER: _ClassVar[int]
    alive: AliveNode
    dead: DeadNode
    def __init__(self, alive: _Optional[_Union[AliveNode, _Mapping]] = ..., dead: _Optional[_Union[DeadNode, _Mapping]] = ...) -> None: ...

class AliveNode(_message.Message):
    __slots__ = ("generational_node_id", "last_heartbeat_at", "partitions", "uptime_s", "disk_is_full", "clock_ahead_ms", "broken_links", "log_damage")
    class PartitionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: PartitionProcessorStatus
        def __init__(self, key: _Optional[int] = ..., value: _Optional[_Union[PartitionProcessorStatus, _Mapping]] = ...) -> None: ...
    GENERATIONAL_NODE_ID_FIELD_NUMBER: _ClassVar[int]
    LAST_HEARTBEAT_AT_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    UPTIME_S_FIELD_NUMBER: _ClassVar[int]
    DISK_IS_FULL_FIELD_NUMBER: _ClassVar[int]
    CLOCK_AHEAD_MS_FIELD_NUMBER: _ClassVar[int]
    BROKEN_LINKS_FIELD_NUMBER: _ClassVar[int]
    LOG_DAMAGE_FIELD_NUMBER: _ClassVar[int]
    generational_node_id: _common_pb2.GenerationalNodeId
    last_heartbeat_at: _timestamp_pb2.Timestamp
    partitions: _containers.MessageMap[int, PartitionProcessorStatus]
    uptime_s: int
    disk_is_full: bool
    clock_ahead_ms: int
    broken_links: _containers.RepeatedCompositeFieldContainer[BrokenLink]
    log_damage: str
    def __init__(self, generational_node_id: _Optional[_Union[_common_pb2.GenerationalNodeId, _Mapping]] = ..., last_heartbeat_at: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., partitions: _Optional[_Mapping[int, PartitionProcessorStatus]] = ..., uptime_s: _Optional[int] = ..., disk_is_full: _Optional[bool] = ..., clock_ahead_ms: _Optional[int] = ..., broken_links: _Optional[_Iterable[_Union[BrokenLink, _Mapping]]] = ..., log_damage: _Optional[str] = ...) -> None: ...

class BrokenLink(_message.Message):
    __slots__ = ("target", "through")
    TARGET_FIELD_NUMBER: _ClassVar[int]
    THROUGH_FIELD_NUMBER: _ClassVar[int]
    target: int
    through: int
    def __init__(self, target: _Optional[int] = ..., through: _Optional[int] = ...) -> None: ...

class DeadNode(_message.Message):
    __slots__ = ("last_seen_alive",)
    LAST_SEEN_ALIVE_FIELD_NUMBER: _ClassVar[int]
    last_seen_alive: _timestamp_pb2.Timestamp
    def __init__(self, last_seen_alive: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class PartitionProcessorStatus(_message.Message):
    __slots__ = ("updated_at", "planned_mode", "effective_mode", "last_observed_leader_epoch", "last_observed_leader_node", "last_applied_log_lsn", "last_record_applied_at", "replay_status", "durable_lsn", "target_tail_lsn", "last_archived_log_lsn", "last_applied_rule_book_version", "last_applied_schema_version", "enabled_features", "storage_version", "detailed_effective_mode", "broken_reason", "problem", "transfer", "differs_at_lsn")
    UPDATED_AT_FIELD_NUMBER: _ClassVar[int]
    PLANNED_MODE_FIELD_NUMBER: _ClassVar[int]
    EFFECTIVE_MODE_FIELD_NUMBER: _ClassVar[int]
    LAST_OBSERVED_LEADER_EPOCH_FIELD_NUMBER: _ClassVar[int]
    LAST_OBSERVED_LEADER_NODE_FIELD_NUMBER: _ClassVar[int]
    LAST_APPLIED_LOG_LSN_FIELD_NUMBER: _ClassVar[int]
    LAST_RECORD_APPLIED_AT_FIELD_NUMBER: _ClassVar[int]
    REPLAY_STATUS_FIELD_NUMBER: _ClassVar[int]
    DURABLE_LSN_FIELD_NUMBER: _ClassVar[int]
    TARGET_TAIL_LSN_FIELD_NUMBER: _ClassVar[int]
    LAST_ARCHIVED_LOG_LSN_FIELD_NUMBER: _ClassVar[int]
    LAST_APPLIED_RULE_BOOK_VERSION_FIELD_NUMBER: _ClassVar[int]
    LAST_APPLIED_SCHEMA_VERSION_FIELD_NUMBER: _ClassVar[int]
    ENABLED_FEATURES_FIELD_NUMBER: _ClassVar[int]
    STORAGE_VERSION_FIELD_NUMBER: _ClassVar[int]
    DETAILED_EFFECTIVE_MODE_FIELD_NUMBER: _ClassVar[int]
    BROKEN_REASON_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    TRANSFER_FIELD_NUMBER: _ClassVar[int]
    DIFFERS_AT_LSN_FIELD_NUMBER: _ClassVar[int]
    updated_at: _timestamp_pb2.Timestamp
    planned_mode: RunMode
    effective_mode: RunMode
    last_observed_leader_epoch: _common_pb2.LeaderEpoch
    last_observed_leader_node: _common_pb2.NodeId
    last_applied_log_lsn: _common_pb2.Lsn
    last_record_applied_at: _timestamp_pb2.Timestamp
    replay_status: ReplayStatus
    durable_lsn: _common_pb2.Lsn
    target_tail_lsn: _common_pb2.Lsn
    last_archived_log_lsn: _common_pb2.Lsn
    last_applied_rule_book_version: _common_pb2.Version
    last_applied_schema_version: _common_pb2.Version
    enabled_features: _containers.RepeatedScalarFieldContainer[str]
    storage_version: int
    detailed_effective_mode: DetailedRunMode
    broken_reason: BrokenReason
    problem: str
    transfer: Transfer
    differs_at_lsn: int
    def __init__(self, updated_at: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., planned_mode: _Optional[_Union[RunMode, str]] = ..., effective_mode: _Optional[_Union[RunMode, str]] = ..., last_observed_leader_epoch: _Optional[_Union[_common_pb2.LeaderEpoch, _Mapping]] = ..., last_observed_leader_node: _Optional[_Union[_common_pb2.NodeId, _Mapping]] = ..., last_applied_log_lsn: _Optional[_Union[_common_pb2.Lsn, _Mapping]] = ..., last_record_applied_at: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., replay_status: _Optional[_Union[ReplayStatus, str]] = ..., durable_lsn: _Optional[_Union[_common_pb2.Lsn, _Mapping]] = ..., target_tail_lsn: _Optional[_Union[_common_pb2.Lsn, _Mapping]] = ..., last_archived_log_lsn: _Optional[_Union[_common_pb2.Lsn, _Mapping]] = ..., last_applied_rule_book_version: _Optional[_Union[_common_pb2.Version, _Mapping]] = ..., last_applied_schema_version: _Optional[_Union[_common_pb2.Version, _Mapping]] = ..., enabled_features: _Optional[_Iterable[str]] = ..., storage_version: _Optional[int] = ..., detailed_effective_mode: _Optional[_Union[DetailedRunMode, str]] = ..., broken_reason: _Optional[_Union[BrokenReason, str]] = ..., problem: _Optional[str] = ..., transfer: _Optional[_Union[Transfer, _Mapping]] = ..., differs_at_lsn: _Optional[int] = ...) -> None: ...

class Transfer(_message.Message):
    __slots__ = ("source", "size_bytes", "received_bytes")
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    RECEIVED_BYTES_FIELD_NUMBER: _ClassVar[int]
    source: int
    size_bytes: int
    received_bytes: int
    def __init__(self, source: _Optional[int] = ..., size_bytes: _Optional[int] = ..., received_bytes: _Optional[int] = ...) -> None: ...

class ReplicationProperty(_message.Message):
    __slots__ = ("replication_property",)
    REPLICATION_PROPERTY_FIELD_NUMBER: _ClassVar[int]
    replication_property: str
    def __init__(self, replication_property: _Optional[str] = ...) -> None: ...

class BifrostProvider(_message.Message):
    __slots__ = ("provider", "replication_property", "target_nodeset_size")
    PROVIDER_FIELD_NUMBER: _ClassVar[int]
    REPLICATION_PROPERTY_FIELD_NUMBER: _ClassVar[int]
    TARGET_NODESET_SIZE_FIELD_NUMBER: _ClassVar[int]
    provider: str
    replication_property: ReplicationProperty
    target_nodeset_size: int
    def __init__(self, provider: _Optional[str] = ..., replication_property: _Optional[_Union[ReplicationProperty, _Mapping]] = ..., target_nodeset_size: _Optional[int] = ...) -> None: ...

class ClusterConfiguration(_message.Message):
    __slots__ = ("num_partitions", "partition_replication", "bifrost_provider")
    NUM_PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    PARTITION_REPLICATION_FIELD_NUMBER: _ClassVar[int]
    BIFROST_PROVIDER_FIELD_NUMBER: _ClassVar[int]
    num_partitions: int
    partition_replication: ReplicationProperty
    bifrost_provider: BifrostProvider
    def __init__(self, num_partitions: _Optional[int] = ..., partition_replication: _Optional[_Union[ReplicationProperty, _Mapping]] = ..., bifrost_provider: _Optional[_Union[BifrostProvider, _Mapping]] = ...) -> None: ...

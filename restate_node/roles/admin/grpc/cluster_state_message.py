"""A cluster state as the message that `restatectl status` and `partitions list` read.

The reader prints an absent field as `-`, and a wrapper that holds 0 as `0`. So unknown values must
be left out, including the time at which a dead node was last seen. `target_tail_lsn` is the next
free LSN, all others are LSNs of records.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta
from typing import TypeAlias

from google.protobuf.timestamp_pb2 import Timestamp

from restate_node.roles.admin.controller.cluster_state import (
    AliveNode,
    ClusterState,
    DeadNode,
    NodeEntry,
)
from restate_node.types.ids import GenerationalNodeId, PartitionId
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.processors import ProcessorStatus, StoreTransfer
from restate_node.wire.pb import cluster_pb2, common_pb2

Tails: TypeAlias = Mapping[PartitionId, Lsn]


def cluster_state_message(state: ClusterState, now: float) -> cluster_pb2.ClusterState:
    """The protobuf message for the whole cluster state. `now` is monotonic time."""
    versions, tails = state.versions, _tails(state)
    return cluster_pb2.ClusterState(
        last_refreshed=timedelta(seconds=max(0.0, now - state.refreshed_at)),
        nodes_config_version=common_pb2.Version(value=versions.nodes_configuration),
        partition_table_version=common_pb2.Version(value=versions.partition_table),
        logs_metadata_version=common_pb2.Version(value=versions.logs),
        nodes={node: _node(entry, tails) for node, entry in sorted(state.nodes.items())},
    )


def _tails(state: ClusterState) -> Tails:
    """The highest log tail that any replica knows, for each partition.

    A replica that was cut off knows an old tail. Compared with that, it would seem to have caught
    up.
    """
    tails: dict[PartitionId, Lsn] = {}
    for node in state.alive():
        for partition, status in node.processors.items():
            behind_applied = Lsn((status.applied_lsn or 0) + 1)
            known = max(behind_applied, status.target_tail_lsn or behind_applied)
            tails[partition] = max(known, tails.get(partition, known))
    return tails


def _node(entry: NodeEntry, tails: Tails) -> cluster_pb2.NodeState:
    match entry:
        case AliveNode():
            return cluster_pb2.NodeState(alive=_alive(entry, tails))
        case DeadNode(last_seen_ms):
            seen = _timestamp(last_seen_ms)
            return cluster_pb2.NodeState(dead=cluster_pb2.DeadNode(last_seen_alive=seen))


def _alive(node: AliveNode, tails: Tails) -> cluster_pb2.AliveNode:
    return cluster_pb2.AliveNode(
        generational_node_id=common_pb2.GenerationalNodeId(
            id=node.node.id, generation=node.node.generation
        ),
        last_heartbeat_at=_timestamp(node.heartbeat_at_ms),
        partitions={
            p: _processor(status, tails[p]) for p, status in sorted(node.processors.items())
        },
        uptime_s=node.uptime_s,
        disk_is_full=node.disk_is_full,
        log_damage=node.log_damage,
        clock_ahead_ms=node.clock_ahead_ms,
        broken_links=[
            cluster_pb2.BrokenLink(target=link.target, through=link.through)
            for link in node.broken_links
        ],
    )


def _processor(status: ProcessorStatus, tail: Lsn) -> cluster_pb2.PartitionProcessorStatus:
    epoch = status.observed_epoch
    return cluster_pb2.PartitionProcessorStatus(
        updated_at=_timestamp(status.updated_at_ms),
        planned_mode=status.planned_mode.name,
        effective_mode=status.effective_mode.name,
        detailed_effective_mode=f"DRM_{status.detailed_mode.name}",
        replay_status=status.replay_status.name,
        last_observed_leader_node=_node_id(status.observed_leader),
        last_applied_log_lsn=_lsn(status.applied_lsn),
        durable_lsn=_lsn(status.durable_lsn),
        target_tail_lsn=None if status.target_tail_lsn is None else _lsn(tail),
        last_archived_log_lsn=_lsn(status.archived_lsn),
        last_observed_leader_epoch=None if epoch is None else {"value": epoch},
        last_record_applied_at=_timestamp(status.applied_at_ms),
        problem=status.problem,
        differs_at_lsn=status.differs_at_lsn,
        transfer=_transfer(status.transfer),
    )


def _transfer(transfer: StoreTransfer | None) -> cluster_pb2.Transfer | None:
    if transfer is None:
        return None
    return cluster_pb2.Transfer(
        source=transfer.source,
        size_bytes=transfer.size_bytes,
        received_bytes=transfer.received_bytes,
    )


def _lsn(lsn: Lsn | None) -> common_pb2.Lsn | None:
    return None if lsn is None else common_pb2.Lsn(value=lsn)


def _node_id(node: GenerationalNodeId | None) -> common_pb2.NodeId | None:
    return None if node is None else common_pb2.NodeId(id=node.id, generation=node.generation)


def _timestamp(unix_ms: int | None) -> Timestamp | None:
    if unix_ms is None:
        return None
    return Timestamp(seconds=unix_ms // 1000, nanos=unix_ms % 1000 * 1_000_000)

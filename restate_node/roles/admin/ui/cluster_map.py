"""The cluster as the web UI draws it: nodes, partitions with their replicas, and logs.

Pure. It uses only what the nodes have in memory, so the map also works while partitions have no
leader and the metadata servers have no majority.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from restate_node.protocol.diagnosis.backups import backup_of, proof_text
from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.roles.admin.controller.cluster_state import AliveNode, ClusterState, NodeEntry
from restate_node.types.data_format import release_of
from restate_node.types.diagnosis.facts import ClusterFacts, NodeFacts
from restate_node.types.ids import PartitionId
from restate_node.types.log.chains import Chain, Logs, ReplicatedSegment
from restate_node.types.messages.processors import ReplayStatus, RunMode
from restate_node.types.nodes import Node, NodesConfiguration, Role, by_host
from restate_node.types.partitions import PartitionTable


def cluster_map(
    nodes: NodesConfiguration,
    table: PartitionTable,
    logs: Logs,
    state: ClusterState,
    facts: ClusterFacts,
) -> dict[str, Any]:
    """The map of the cluster, as plain values for JSON."""
    alive, replication = state.alive(), table.replication
    workers = len(by_host(nodes.with_role(Role.WORKER)))
    reported = {node.name: _reported(node) for node in facts.nodes}
    backup = backup_of(facts.nodes)
    return {
        "name": nodes.cluster_name,
        "backup": backup
        and {
            "destination": backup.destination,
            "age_ms": backup.age_ms,
            "text": proof_text(backup),
        },
        "replicas_wanted": workers if replication is None else replication.copies,
        "nodes": [
            _node(node, state.nodes.get(node.id)) | reported.get(node.name, {})
            for node in nodes.all_nodes()
        ],
        "partitions": [
            _partition(number, alive)
            | {"log": _log(logs.chains.get(partition.log_id), nodes, alive)}
            for number, partition in sorted(table.partitions.items())
        ],
    }


def _node(node: Node, entry: NodeEntry | None) -> dict[str, Any]:
    configured = {
        "id": node.id,
        "name": node.name,
        "address": node.address,
        "location": str(node.location),
        "release": release_of(node.binary_version),
        "roles": sorted(role.value for role in node.roles),
        "storage_state": node.storage_state.value,
        "worker_state": node.worker_state.value,
        "metadata_state": node.metadata_server_state.value,
    }
    if not isinstance(entry, AliveNode):
        return configured | {"alive": False, "last_seen_ms": entry and entry.last_seen_ms}
    return configured | {
        "alive": True,
        "uptime_s": entry.uptime_s,
        "disk_is_full": entry.disk_is_full,
        "clock_ahead_ms": entry.clock_ahead_ms,
        "broken_links": [{"to": to.target, "through": to.through} for to in entry.broken_links],
    }


def _reported(facts: NodeFacts) -> dict[str, Any]:
    vote = facts.vote and (
        "leader" if facts.vote.leads else "votes" if facts.vote.votes else "none"
    )
    return {"free_bytes": facts.disk.free_bytes, "size_bytes": facts.disk.size_bytes, "vote": vote}


def _partition(partition: PartitionId, alive: Sequence[AliveNode]) -> dict[str, Any]:
    """One partition for the map.

    A replica's lag is its distance to the last record that any replica knows of.
    """
    replicas = {n.node.id: n.processors[partition] for n in alive if partition in n.processors}
    known = (max(s.applied_lsn or 0, (s.target_tail_lsn or 1) - 1) for s in replicas.values())
    last_lsn = max(known, default=0)
    leaders = (node for node, s in replicas.items() if s.effective_mode is RunMode.LEADER)
    return {
        "id": partition,
        "leader": max(leaders, key=lambda node: replicas[node].observed_epoch or 0, default=None),
        "last_lsn": last_lsn,
        "snapshot_lsn": max((s.archived_lsn or 0 for s in replicas.values()), default=0) or None,
        "replicas": [
            {
                "node": node,
                "lag": last_lsn - (status.applied_lsn or 0),
                "active": status.replay_status is ReplayStatus.ACTIVE,
                "transfer": status.transfer and msgspec.structs.asdict(status.transfer),
            }
            for node, status in replicas.items()
        ],
    }


def _log(
    chain: Chain | None, nodes: NodesConfiguration, alive: Sequence[AliveNode]
) -> dict[str, Any] | None:
    """One log for the map. None unless the log has an open replicated segment."""
    if chain is None or not isinstance(chain.tail, ReplicatedSegment):
        return None
    params = chain.tail.params
    quorum = NodesetChecker(params.nodeset, nodes, params.replication)
    return {
        "sequencer": params.sequencer.id,
        "nodeset": sorted(params.nodeset),
        "replication": str(params.replication),
        "writable": quorum.write_quorum(n.node.id for n in alive if n.node.id in quorum.writable),
    }

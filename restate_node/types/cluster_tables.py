"""The tables about the cluster itself, for `restatectl sql`. Their columns are those of Restate
1.7, which has no table `workers`.

Ids have their usual text form: nodes `N1`, generations of nodes `N1:2`, loglets `0_1`.
"""

from __future__ import annotations

from typing import Final

from restate_node.types.sql_table import Source, SqlTable, by_name, columns_of


def _table(name: str, meaning: str, columns: str, like: SqlTable | None = None) -> SqlTable:
    declared = columns_of(columns, like)
    return SqlTable(name, Source.METADATA, declared, is_wide=False, meaning=meaning)


NODES = _table(
    "nodes",
    "Each node of the cluster.",
    """
    plain_node_id gen_node_id
    state  Whether it is alive, as the answering node sees it.
    name  Its `node-name`.
    address  Where other nodes reach it.
    ctrl_address  The same address.
    location  Its region and zone.
    has_admin_role:bool  Whether it has the role admin.
    has_worker_role:bool  Whether it has the role worker.
    has_metadata_server_role:bool  Whether it has the role metadata-server.
    has_log_server_role:bool  Whether it has the role log-server.
    has_ingress_role:bool  Whether it has the role http-ingress.
    storage_state  Whether its log server may be read and written.
    worker_state  Whether it may get partitions.
    metadata_server_state  Whether its metadata server should vote.
    nodes_configuration_version:u32  The version of the list of nodes.
    binary_version  The version that it reported at its start.
    """,
)

LOGS = _table(
    "logs",
    "Each segment of each log.",
    """
    log_id:u32  The log.
    segment_index:u32  The number of the segment in its log.
    base_lsn:u64  The first LSN of the segment.
    kind  The kind of its loglet, or `sealed` for the mark at the end of a sealed log.
    loglet_id  The loglet, such as `0_1`.
    sequencer  The node that assigns the loglet's offsets.
    replication  How many copies each record has.
    nodeset  The log servers that may hold them.
    logs_metadata_version:u32  The version of the list of logs.
    """,
)

LOGS_TAIL_SEGMENTS = _table(
    "logs_tail_segments",
    "The last segment of each log.",
    """
    log_id segment_index base_lsn kind loglet_id sequencer replication nodeset logs_metadata_version
    """,
    like=LOGS,
)

PARTITIONS = _table(
    "partitions",
    "Each partition.",
    """
    partition_id:u32  The partition.
    start_key:u64  Its first partition key.
    end_key:u64  Its last partition key.
    log_id:u32  Its log.
    cf_name  The name of its column family.
    leader_gen_node_id  Its leader, with the generation.
    leader_plain_node_id  Its leader.
    leader_epoch  The epoch of the leader, such as `e3`.
    v_current:u32  The version of the current replica set.
    current_replica_set  The nodes that have its replicas.
    v_next:u32  The version of the next replica set.
    next_replica_set  The nodes to which it is moving.
    partition_table_version:u32  The version of the list of partitions.
    """,
)

PARTITION_STATE = _table(
    "partition_state",
    "What each processor on a living node reports.",
    """
    partition_id plain_node_id gen_node_id
    target_mode  Whether it should be leader or follower.
    effective_mode  What it is now.
    updated_at:time  When it made this report.
    leader_epoch:u64  The newest epoch that it has seen.
    leader  The leader of that epoch.
    applied_log_lsn:u64  The last record that it has applied.
    last_record_applied_at:time  When it did so.
    replay_status  Whether it is starting, catching up or active.
    durable_log_lsn:u64  The last record that its store has flushed.
    archived_log_lsn:u64  The last record in the newest snapshot.
    target_tail_lsn:u64  The tail that it must reach to catch up.
    applied_rule_book_version:u32 applied_schema_version:u32  -
    enabled_features:texts  Always empty.
    broken_reason  Why it cannot run.
    enabled_storage_features:texts  Always empty.
    """,
    like=PARTITIONS,
)

PARTITION_REPLICA_SET = _table(
    "partition_replica_set",
    "Each node in the current and the next replica set of each partition.",
    """
    partition_id plain_node_id
    alive_gen_node_id  The node with its generation, if it is alive.
    is_leader:bool  Whether it leads the partition.
    membership_version:u32  The version of the replica set.
    membership  `current` or `next`.
    leader_epoch
    durable_lsn:u64  The last record that its store has flushed.
    """,
    like=PARTITIONS,
)

CONFIG = _table(
    "config",
    "The options of each node, without secrets.",
    """
    plain_node_id gen_node_id
    key  The option.
    value  Its value.
    """,
)

LOGLET_WORKERS = _table(
    "loglet_workers",
    "The loglets that each log server has in memory.",
    """
    plain_node_id gen_node_id loglet_id log_id segment_index
    local_tail:u32  The next offset after those that this log server has synced.
    is_sealed:bool  Whether its seal is synced.
    trim_point:u32  The last offset that is trimmed.
    known_global_tail:u32  The offset below which it knows that all is committed.
    sequencer
    is_active:bool  Whether it has work in progress.
    staging_local_tail:u32  The local tail with the records that are not yet synced.
    seal_enqueued:bool  Whether a seal waits for its sync.
    accepting_writes:bool  Whether it accepts records.
    pending_seals:u32  The requests that wait for the seal.
    pending_tail_waiters:u32  The requests that wait for a tail.
    last_request_at:time  -
    """,
    like=LOGS,
)

BIFROST_READ_STREAMS = _table(
    "bifrost_read_streams",
    "The readers of logs on each node.",
    """
    plain_node_id gen_node_id log_id loglet_id
    read_pointer:u64  The next LSN that it reads.
    end_lsn:u64  Always the largest number: a reader follows its log without end.
    state  `Reading` while it has a segment.
    safe_known_tail:u64  The LSN below which it knows that all is committed.
    current_segment:u32  The segment that it reads.
    is_tailing:bool  Always true.
    """,
    like=LOGS,
)

WORKERS = _table(
    "workers",
    "The workers that are connected to each node, and the processes of an embedded node.",
    """
    plain_node_id gen_node_id
    application  The name of its application. Null for an embedded node.
    version  The version that it runs. Null for an embedded node.
    endpoint  The address of its deployment.
    kind  `link` or `tunnel`.
    name  What it calls itself, such as its host and process id.
    address  Where it has connected from.
    token  The name of its token.
    connected_at:time  When it began to serve.
    slots:u32  How many attempts it takes at once. Null without a limit.
    running:u32  How many attempts it has.
    is_stalled:bool  Whether it has blocked its loop, or ended attempts hold all its slots.
    services:texts  The services that it serves.
    """,
)

NODE_TABLES: Final = by_name((CONFIG, LOGLET_WORKERS, BIFROST_READ_STREAMS, WORKERS))
"""Tables for which each node returns its own rows."""

CLUSTER_TABLES: Final = (
    NODES,
    LOGS,
    LOGS_TAIL_SEGMENTS,
    PARTITIONS,
    PARTITION_STATE,
    PARTITION_REPLICA_SET,
    CONFIG,
    LOGLET_WORKERS,
    BIFROST_READ_STREAMS,
    WORKERS,
)
"""All tables of `restatectl sql`."""

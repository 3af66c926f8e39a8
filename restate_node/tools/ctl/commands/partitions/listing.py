"""`restatectl partitions list` and `generate-metadata`."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated

import typer

from restate_node.tools.ctl.arguments import DraftVersion, Pretty
from restate_node.tools.ctl.bounds import bounds
from restate_node.tools.ctl.command import Session, command, part
from restate_node.tools.ctl.output.columns import ABSENT, Column, Columns, precisely, via
from restate_node.tools.ctl.output.render import Cell, Json, Report, Style, draft_report
from restate_node.tools.ctl.output.times import TimeStyle
from restate_node.types.ids import Version
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.processors import source_text
from restate_node.types.partitions import PARTITIONS_MAX, PartitionTable
from restate_node.wire.partitions import encode_partition_table
from restate_node.wire.pb import cluster_pb2
from restate_node.wire.pb.cluster_pb2 import (
    BrokenReason,
    ClusterState,
    DetailedRunMode,
    PartitionProcessorStatus,
    ReplayStatus,
    RunMode,
)
from restate_node.wire.pb.common_pb2 import NodeId
from restate_node.wire.storage_codec import decode_any

_APPLIED = "status.last_applied"
DEAD_TITLE = "☠️ Dead nodes"

_DETAILED_TEXT = {
    DetailedRunMode.DRM_CANDIDATE: "Candidate",
    DetailedRunMode.DRM_FOLLOWER: "Follower",
    DetailedRunMode.DRM_BECOMING_LEADER: "BecomingLeader",
    DetailedRunMode.DRM_LEADER: "Leader",
}
_MODE_TEXT = {RunMode.LEADER: "Leader", RunMode.FOLLOWER: "Follower"}
_REPLAY_TEXT = {ReplayStatus.STARTING: "Starting", ReplayStatus.ACTIVE: "Active"}


class SortOrder(StrEnum):
    """The order of the rows."""

    PARTITION = "partition"
    NODE = "node"
    ACTIVE = "active"


app = part()


@dataclass(frozen=True, slots=True)
class ProcessorRow:
    """One partition on one node."""

    partition: int
    node: NodeId
    status: PartitionProcessorStatus

    @property
    def leads(self) -> bool:
        return self.status.effective_mode == RunMode.LEADER

    def key(self, sort: SortOrder) -> tuple[int, ...]:
        """The key that sorts this processor's row in the order `sort`."""
        node_order = (self.node.id, self.node.generation)
        match sort:
            case SortOrder.PARTITION:
                return (self.partition, *node_order)
            case SortOrder.NODE:
                return (*node_order, self.partition)
            case SortOrder.ACTIVE:
                return (not self.leads, self.partition, *node_order)


@dataclass(frozen=True, slots=True)
class DeadNode:
    """A dead node, and when it was last seen."""

    node: int
    state: cluster_pb2.DeadNode


def mode_text(status: PartitionProcessorStatus) -> str:
    """Format a processor's mode, such as `Leader`.

    While the effective mode differs from the planned one, both are shown: `Candidate->Leader`.
    """
    planned = _MODE_TEXT.get(status.planned_mode, "Unknown")
    effective = _DETAILED_TEXT.get(
        status.detailed_effective_mode, _MODE_TEXT.get(status.effective_mode, "Unknown")
    )
    return planned if planned == effective else f"{effective}->{planned}"


def status_text(status: PartitionProcessorStatus) -> str:
    """Format a processor's replay status, or the reason why it is broken.

    Examples are `Active`, `Starting`, `Catching Up(120)` and `Receiving(40 % from N2)`.
    """
    if status.HasField("transfer") and status.replay_status == ReplayStatus.STARTING:
        return f"Receiving({transfer_text(status.transfer)})"
    if status.broken_reason == BrokenReason.BR_AHEAD_OF_LOG:
        return "Broken (ahead of its log)"
    if status.replay_status == ReplayStatus.CATCHING_UP:
        target = f"({status.target_tail_lsn.value})" if status.HasField("target_tail_lsn") else ""
        return f"Catching Up{target}"
    return _REPLAY_TEXT.get(status.replay_status, "Unknown")


def transfer_text(transfer: cluster_pb2.Transfer) -> str:
    """Format a transfer as `40 % from N2`."""
    percent = 100 * transfer.received_bytes // max(1, transfer.size_bytes)
    return f"{percent} % from {source_text(transfer.source)}"


def node_text(node: NodeId) -> str:
    """Format a node as `N1:6`, or as `N1` if the generation is not known."""
    return f"N{node.id}:{node.generation}" if node.HasField("generation") else f"N{node.id}"


def lag(status: PartitionProcessorStatus) -> int | None:
    """The number of log records that a processor has yet to apply. None if it is unknown."""
    if not (status.HasField("target_tail_lsn") and status.HasField("last_applied_log_lsn")):
        return None
    return max(0, status.target_tail_lsn.value - status.last_applied_log_lsn.value - 1)


def _mode_cell(row: ProcessorRow) -> Cell:
    return Cell(mode_text(row.status), Style.GOOD if row.leads else Style.PLAIN)


def _status_cell(text: str) -> Cell:
    match text:
        case "Active":
            return Cell(text)
        case "Broken (ahead of its log)" | "Unknown":
            return Cell(text, Style.BAD)
        case _:
            return Cell(text, Style.WARNING)


def _features(names: list[str]) -> str:
    return ", ".join(names) or ABSENT


_leader = via("status.last_observed_leader_node", node_text)
_epoch = via("status.last_observed_leader_epoch.value", "e{}".format)

PROCESSORS = Columns[ProcessorRow](
    Column("ID", "partition", "partition"),
    Column("NODE", "node", lambda row: node_text(row.node)),
    Column("", "mode", lambda row: _MODE_TEXT.get(row.status.effective_mode, "Unknown")),
    Column("", "planned_mode", lambda row: _MODE_TEXT.get(row.status.planned_mode, "Unknown")),
    Column("MODE", "", _mode_cell),
    Column("STATUS", "status", lambda row: status_text(row.status), _status_cell),
    Column("", "leader", _leader),
    Column("EPOCH", "", lambda row: _leader(row) or _epoch(row)),
    Column("", "leader_epoch", "status.last_observed_leader_epoch.value"),
    Column("APPLIED", "applied_lsn", "status.last_applied_log_lsn.value"),
    Column("DURABLE", "durable_lsn", "status.durable_lsn.value"),
    Column("ARCHIVED", "archived_lsn", "status.last_archived_log_lsn.value"),
    Column("", "target_tail_lsn", "status.target_tail_lsn.value"),
    Column("LSN-LAG", "lsn_lag", lambda row: lag(row.status)),
    Column("LEADER-EPOCH", "", _epoch, extra=True),
    Column("SCHEMA", "schema_version", f"{_APPLIED}_schema_version.value", "v{}", True),
    Column("RULE-BOOK", "rule_book_version", f"{_APPLIED}_rule_book_version.value", "v{}", True),
    Column("FEATURES", "features", lambda row: list(row.status.enabled_features), _features, True),
    Column("UPDATED", "updated_at", via("status.updated_at", precisely)),
)
DEAD = Columns[DeadNode](
    Column("NODE", "node", lambda row: f"N{row.node}", lambda node: Cell(node, Style.BAD)),
    Column("LAST-SEEN", "last_seen", via("state.last_seen_alive", precisely)),
)


@command(app, "list", PROCESSORS, DEAD)
async def list_partitions(
    session: Session,
    sort: Annotated[
        SortOrder, typer.Option(help="Order of rows; active puts leaders first.")
    ] = SortOrder.PARTITION,
    extra: Annotated[
        bool, typer.Option("--extra", help="Also show epochs, schema versions and features.")
    ] = False,
) -> Report:
    """List the running partition processors, then the dead nodes.

    EPOCH is the leader that the processor knows, as node and generation. APPLIED, DURABLE and
    ARCHIVED are LSNs: in memory, on disk, in a snapshot. LSN-LAG is the distance to the tail.

    Examples:
      restatectl partitions list
      restatectl partitions list --sort node --time-format iso8601

    JSON:
      {"nodes_config_version", "partition_table_version", "processors": [{{columns}}],
       "dead_nodes": [{{columns}}]}
    """
    return partitions_report(await session.cluster.state(), session.times, sort, extra=extra)


@command(app, "generate-metadata")
async def generate_metadata(
    session: Session,
    num_partition: Annotated[
        int,
        typer.Option(
            "--num-partition",
            "--num-partitions",
            "-n",
            **bounds(1, PARTITIONS_MAX),
            help="Partition count.",
        ),
    ],
    version: DraftVersion = 2,
    pretty: Pretty = False,
) -> Report:
    """Print a partition table in JSON, a draft for `restatectl metadata put -k partition_table`.

    The key space is divided evenly. This needs no cluster.

    Example:
      restatectl partitions generate-metadata -n 8

    JSON:
      the table itself
    """
    replication = ReplicationProperty.of_nodes(1)
    table = PartitionTable.equal_ranges(num_partition, replication, Version(version))
    return draft_report(decode_any(encode_partition_table(table)), pretty)


def partitions_report(
    state: ClusterState,
    times: TimeStyle,
    sort: SortOrder = SortOrder.PARTITION,
    *,
    extra: bool = False,
) -> Report:
    """The report of `partitions list`: the processors of living nodes, then the dead nodes."""
    found = sorted(processors(state), key=lambda processor: processor.key(sort))
    nodes = sorted(state.nodes.items())
    dead = [DeadNode(node, known.dead) for node, known in nodes if known.HasField("dead")]
    document: Json = {
        "nodes_config_version": state.nodes_config_version.value,
        "partition_table_version": state.partition_table_version.value,
        "processors": PROCESSORS.documents(found),
        "dead_nodes": DEAD.documents(dead),
    }
    below = ("", "", DEAD_TITLE, DEAD.table(dead, times)) if dead else ()
    return Report(document, (title(state), PROCESSORS.table(found, times, extra=extra), *below))


def title(state: ClusterState) -> str:
    """The title of the list, with the versions of nodes configuration and partition table."""
    return (
        f"Alive partition processors (nodes config v{state.nodes_config_version.value}, "
        f"partition table v{state.partition_table_version.value})"
    )


def processors(state: ClusterState) -> Iterable[ProcessorRow]:
    """The processors of all living nodes."""
    for node in state.nodes.values():
        if not node.HasField("alive"):
            continue
        life = node.alive.generational_node_id
        for partition, status in node.alive.partitions.items():
            yield ProcessorRow(partition, NodeId(id=life.id, generation=life.generation), status)

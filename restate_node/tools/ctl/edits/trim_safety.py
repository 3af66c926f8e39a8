"""Tells an operator which records a trim would delete although a partition may still need them.

A record is safe in a snapshot, or on the disks of all replicas. A replica that has only applied it
reads it again after a crash. What the nodes cannot tell counts as not safe.

A trim point beyond the tail is lowered to the tail that was checked. Otherwise the trim would also
delete the records that are appended while the operator reads the warning.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress

from restate_node.tools.ctl.command import Session, emit
from restate_node.tools.ctl.edits.compare_and_swap import epoch_metadata, read
from restate_node.tools.ctl.errors import CtlError
from restate_node.types.ids import LogId, PartitionId
from restate_node.types.partitions import EpochMetadata
from restate_node.wire.pb.cluster_ctrl_pb2 import DescribeLogRequest
from restate_node.wire.pb.cluster_pb2 import ClusterState
from restate_node.wire.pb.methods import ClusterCtrlSvc


async def confirm_trim(
    session: Session, logs: Sequence[LogId], trim_point: int
) -> dict[LogId, int]:
    """Warn of records that are not safe, and ask on a terminal. Returns the checked trim point of
    each log. Raises CtlError after a no.
    """
    cluster, state = session.cluster, ClusterState()
    with suppress(CtlError):
        state = await cluster.state()
    found = await cluster.each(logs, lambda log: _unsafe_lsns(session, state, log, trim_point))
    at_risk = [(log, lsns) for log, lsns in zip(logs, found, strict=True) if lsns]
    for log, lsns in at_risk:
        what = f"LSN {lsns[0]} to {lsns[-1]}" if isinstance(lsns, range) else "some records"
        emit(
            f"Warning: {what} of log {log} may be neither in a snapshot nor on the disks of all "
            "replicas. If no replica has them, the partition loses data.\n",
            to_stderr=True,
        )
    if at_risk and sys.stdin is not None and sys.stdin.isatty():
        session.require("Delete these records permanently?")
    return {
        log: lsns.stop - 1 if isinstance(lsns, range) else trim_point
        for log, lsns in zip(logs, found, strict=True)
    }


def safe_lsn(state: ClusterState, partition: PartitionId, epoch: EpochMetadata | None) -> int:
    """The LSN up to which a snapshot or all replicas have the effects of the partition's log."""
    statuses = {
        node: entry.alive.partitions[partition]
        for node, entry in state.nodes.items()
        if partition in entry.alive.partitions
    }
    archived = [status.last_archived_log_lsn.value for status in statuses.values()]
    replicas = () if epoch is None else epoch.replicas
    durable = [statuses[node].durable_lsn.value if node in statuses else 0 for node in replicas]
    return max([min(durable, default=0), *archived])


async def _unsafe_lsns(session: Session, state: ClusterState, log: LogId, trim_point: int) -> range:
    """The LSNs that the trim would delete although the partition may still need them.

    Even an empty range ends after the last record that was checked. Raises CtlError.
    """
    cluster, partition = session.cluster, PartitionId(log)
    safe = safe_lsn(state, partition, await read(cluster, epoch_metadata(partition)))
    if trim_point <= safe:
        return range(trim_point + 1, trim_point + 1)
    now = await cluster.ask_admin(ClusterCtrlSvc.DescribeLog, DescribeLogRequest(log_id=log))
    return range(max(safe, now.trim_point) + 1, min(trim_point + 1, now.tail_offset))

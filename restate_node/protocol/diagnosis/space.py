"""Rules about full disks: what fills them, and which command frees space."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from restate_node.protocol.diagnosis.catalog import WAIT, FindingCode
from restate_node.protocol.diagnosis.cluster_analysis import ClusterAnalysis
from restate_node.protocol.diagnosis.formatting import node_ids, span
from restate_node.protocol.diagnosis.trends import is_filling
from restate_node.protocol.disk_space import is_low, reserve_bytes, room_needed
from restate_node.types.diagnosis.facts import UNFINISHED, DiskFacts, DiskUsage, StoredRows
from restate_node.types.diagnosis.findings import Finding, Remediation, Severity
from restate_node.types.ids import PlainNodeId
from restate_node.types.texts.sizes import size_text

LARGEST_OBJECTS: Final = (
    "select service_name, service_key, sum(value_length) as bytes from state "
    "group by 1, 2 order by 3 desc limit 10"
)
COMPACTION: Final = (
    "The node then frees the space, and `restatectl storage compact` does so at once."
)
ENLARGE: Final = Remediation(
    "Enlarge the disk, or delete other files on it. Then run",
    WAIT,
    "Never delete files in the data directory.",
)


def disk_full(cluster: ClusterAnalysis) -> Iterator[Finding]:
    if disks := {node: cluster.present[node].disk for node in sorted(cluster.full)}:
        effect = cluster.effect
        if cluster.severity is not Severity.ERROR:
            effect = "new calls fail there, and continue through other nodes"
        summary = f"The disk of {cluster.named(disks)} is full: {effect}."
        yield _finding(cluster, FindingCode.DISK_FULL, Severity.ERROR, summary, disks)


def disk_filling(cluster: ClusterAnalysis) -> Iterator[Finding]:
    disks = {node: one.disk for node, one in cluster.present.items() if is_filling(one.disk)}
    if not disks:
        return
    soonest_ms = min((d.full_in_ms for d in disks.values() if d.full_in_ms is not None), default=0)
    state = f"will be full in about {span(soonest_ms)}" if soonest_ms else "is nearly full"
    summary = (
        f"The disk of {cluster.named(disks)} {state}: on a full disk, a node refuses new calls."
    )
    yield _finding(cluster, FindingCode.DISK_FILLING, Severity.WARNING, summary, disks)


def _finding(
    cluster: ClusterAnalysis,
    code: FindingCode,
    severity: Severity,
    summary: str,
    disks: Mapping[PlainNodeId, DiskFacts],
) -> Finding:
    fullest = min(disks, key=lambda node: disks[node].free_bytes)
    # A paused log store is closed: it has no known size, and stores neither a trim nor a purge.
    is_paused = (store := cluster.present[fullest].log_store) is not None and store.is_paused
    contents = _contents(fullest, disks[fullest], is_log_paused=is_paused)
    evidence = [*contents, *(_space(*one) for one in disks.items())]
    remedy = ENLARGE if is_paused else _remedy(disks[fullest])
    return code.finding(severity, node_ids(disks), summary, evidence, remedy)


def _space(node: PlainNodeId, disk: DiskFacts) -> str:
    if not disk.size_bytes:
        return f"N{node} reports a full disk"
    used = f"{1 - disk.free_bytes / disk.size_bytes:.0%}".replace("%", " %")
    free, size = size_text(disk.free_bytes), size_text(disk.size_bytes)
    return f"N{node} has {free} free: {used} of {size} are used"


def _contents(node: PlainNodeId, disk: DiskFacts, *, is_log_paused: bool) -> Iterable[str]:
    if (usage := disk.usage) is None:
        return
    other_bytes = _other_bytes(disk, usage)
    holds, partitions = (
        f"the disk of N{node} holds",
        f"{size_text(usage.partition_bytes)} of partitions",
    )
    if is_log_paused:
        rest = size_text(usage.log_bytes + other_bytes)
        yield f"{holds} {partitions}, and {rest} of log and other files"
    else:
        log, other = size_text(usage.log_bytes), size_text(other_bytes)
        yield f"{holds} {log} of log, {partitions}, and {other} of other files"
    if usage.rows:
        large = (one for one in usage.rows if 100 * one.size_bytes >= usage.rows[0].size_bytes)
        parts = (f"{size_text(one.size_bytes)} of {one.kind} of {one.service}" for one in large)
        yield f"before compression, its partitions hold about {', '.join(parts)}"


def _store_bytes(usage: DiskUsage) -> int:
    return usage.log_bytes + usage.partition_bytes


def _other_bytes(disk: DiskFacts, usage: DiskUsage) -> int:
    return max(0, disk.size_bytes - disk.free_bytes - _store_bytes(usage))


def _remedy(disk: DiskFacts) -> Remediation:
    """The remedy for a full disk: shrink the largest stored data, or else enlarge the disk."""
    if (usage := disk.usage) is None:
        return ENLARGE
    first = "Enlarge the disk"
    if _other_bytes(disk, usage) > _store_bytes(usage):
        if _is_enough(disk, 0):  # Only a forecast, and the stores may have no part in it.
            return ENLARGE
        first = "Other files take most of the disk. Delete some, enlarge the disk"
    if usage.log_bytes > usage.partition_bytes and _is_enough(disk, usage.log_bytes):
        action = "The cluster trims its logs by itself, unless another finding prevents that."
        return Remediation(f"{action} To wait for it, run", WAIT, ENLARGE.risk)
    rows = [one for one in usage.rows if one.kind not in ("state", UNFINISHED)]
    if 4 * _row_bytes(rows) < _row_bytes(usage.rows):
        rows = [one for one in usage.rows if one.kind == usage.rows[0].kind]
    # Rows are measured before compression, so only their share of the partitions is known.
    freed_bytes = usage.partition_bytes * _row_bytes(rows) // max(1, _row_bytes(usage.rows))
    if rows and _is_enough(disk, usage.log_bytes + freed_bytes):
        return _deletion(rows[0], first)
    return ENLARGE


def _is_enough(disk: DiskFacts, freed_bytes: int) -> bool:
    """Whether the disk would be neither full nor nearly full after freeing `freed_bytes`."""
    free_bytes = disk.free_bytes + freed_bytes
    needed_bytes = room_needed(reserve_bytes(disk.size_bytes), had_room=not disk.is_full)
    return free_bytes >= needed_bytes and not is_low(free_bytes, disk.size_bytes)


def _row_bytes(rows: Iterable[StoredRows]) -> int:
    return sum(one.size_bytes for one in rows)


def _deletion(rows: StoredRows, first: str) -> Remediation:
    """Build the advice to delete these rows, offered as an alternative to the advice `first`."""
    service = shlex.quote(rows.service)
    if rows.kind == UNFINISHED:
        return Remediation(
            f"{first}, or end invocations that you no longer need, and then purge them. "
            "To see them, run",
            f"restatectl invocations list --service {service} --status unfinished",
        )
    if rows.kind == "state":
        return Remediation(  # A node without SQL must be able to run the command.
            f"{first}, or clear state. To see the largest objects on a node with SQL, run "
            f'`restatectl sql "{LARGEST_OBJECTS}"`. The node frees the space of cleared state by '
            "itself. To free it at once, run",
            "restatectl storage compact",
        )
    return Remediation(
        f"{first}, or purge completed invocations. {COMPACTION} To purge, run",
        f"restatectl invocations purge --service {service}",
        "Their results are lost. A call with the same idempotency key or workflow id runs again.",
    )

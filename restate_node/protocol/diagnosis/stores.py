"""Rules about disks and log stores."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from restate_node.protocol.diagnosis.catalog import WAIT, FindingCode
from restate_node.protocol.diagnosis.cluster_analysis import ClusterAnalysis
from restate_node.protocol.diagnosis.formatting import node_ids, nodes_listed, numbered, some, span
from restate_node.protocol.diagnosis.space import disk_filling, disk_full
from restate_node.protocol.disk_health import SLOW_MS
from restate_node.types.diagnosis.facts import DiskFacts, LogStoreFacts
from restate_node.types.diagnosis.findings import Finding, Remediation, Severity
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.replication import ReplicationProperty


def data_lost(cluster: ClusterAnalysis) -> Iterator[Finding]:
    if not (nodes := cluster.lost):
        return
    named, states = cluster.named(nodes), [f"N{n} has the storage state data-loss" for n in nodes]
    if logs := _logs_at_risk(cluster):
        remedy = _repair(cluster, min(nodes), " --dry-run")
        states.append("if the repair finds no copy: `restatectl docs repair`, Two lost disks")
        if tails := _tails(cluster, logs & cluster.outage.logs):
            seals = ", ".join(f"log {log} at {lsn}" for log, lsn in tails.items())
            states.append(f"a forced seal keeps what the replicas have applied: {seals}")
            remedy = _restore_or_seal(*min(tails.items()))
        yield FindingCode.RECORDS_LOST.finding(
            Severity.ERROR,
            (*node_ids(nodes), *numbered("log", logs)),
            f"{named} lost their data, and may have had the only copies of records of "
            f"{some('log', logs)}: {cluster.effect}.",
            (*states, *cluster.symptoms()),
            remedy,
        )
        return
    yield FindingCode.LOG_DATA_LOST.finding(
        cluster.severity,
        node_ids(nodes),
        f"The log server of {named} has lost its data: {cluster.effect}.",
        (*states, *cluster.symptoms()),
        _repair(cluster, min(nodes)),
    )


def _logs_at_risk(cluster: ClusterAnalysis) -> set[int]:
    layout = cluster.layout
    return {
        log
        for segment in (*layout.open_segments, *layout.ended_segments)
        if cluster.host_count(cluster.lost.intersection(segment.nodeset))
        >= ReplicationProperty.parse(segment.replication).copies
        for log in segment.logs
    }


def _tails(cluster: ClusterAnalysis, logs: set[int]) -> dict[int, int]:
    """For each log that has a replica left, the LSN after the last record that one has applied."""
    return {
        log: max(one.progress.applied_lsn for one in cluster.replicas[log].values()) + 1
        for log in sorted(logs)
        if cluster.replicas[log]
    }


def _restore_or_seal(log: int, tail: int) -> Remediation:
    return Remediation(
        "Bring a disk back, or restore a backup to new nodes with `restatectl restore`. Without "
        "either, seal each log at its LSN, beginning with",
        f"restatectl logs forced-seal {log} {tail}",
        "The records from that LSN on are lost, also confirmed ones.",
    )


def _repair(cluster: ClusterAnalysis, node: PlainNodeId, flags: str = "") -> Remediation:
    action = "To copy its records from the other log servers, run"
    if node in cluster.silent:
        action = (
            f"Start N{node}. If it stops again, follow its last line. It needs no repair if a "
            "second node has only used its name. Otherwise, run"
        )
    command = f"restatectl replicated-loglet repair --node N{node}{flags}"
    return Remediation(action, command, "None: a repair overwrites no record.")


def log_store_failed(cluster: ClusterAnalysis) -> Iterator[Finding]:
    """Report log stores that do not write. A full disk and corruption have their own findings."""
    stores = {
        node: store
        for node in sorted(cluster.failed - cluster.full)
        if (store := cluster.present[node].log_store) and not (store.is_paused and store.damage)
    }
    if stores:
        then = "The node continues by itself when the disk writes again. To wait, run"
        if failed := [node for node, store in stores.items() if store.has_failed]:
            then = f"After a failed write, restart {nodes_listed(failed)}. Then run"
        yield FindingCode.LOG_STORE_FAILED.finding(
            cluster.severity,
            node_ids(stores),
            f"The disk of {cluster.named(stores)} does not write: {cluster.effect}.",
            (*(_failure(node, store) for node, store in stores.items()), *cluster.symptoms()),
            Remediation(f"Check the disk and its quota. {then}", WAIT),
        )


def _failure(node: PlainNodeId, store: LogStoreFacts) -> str:
    if store.has_failed:
        return f"a write has failed on N{node}"
    if store.is_paused:
        return f"the writes of N{node} are refused for lack of space"
    return f"N{node} has waited for an fsync for {span(store.syncing_ms)}"


def disk_slow(cluster: ClusterAnalysis) -> Iterator[Finding]:
    """Report disks that hang or are slow, except those that `log_store_failed` reports."""
    disks = {
        node: answer.disk
        for node, answer in cluster.present.items()
        if answer.disk.is_failing and node not in cluster.failed
    }
    if disks:
        yield FindingCode.DISK_SLOW.finding(
            cluster.severity,
            node_ids(disks),
            f"The disk of {cluster.named(disks)} hangs or is slow: {cluster.effect}.",
            (*(_delay(node, disk) for node, disk in disks.items()), *cluster.symptoms()),
            Remediation("Check the disk. To wait until the node serves again, run", WAIT),
        )


def _delay(node: PlainNodeId, disk: DiskFacts) -> str:
    if disk.delay_ms < SLOW_MS:
        return f"N{node} writes fast again, and leads when that has lasted"
    return f"a write on N{node} takes {disk.delay_ms / 1000:.1f} s or more"


def log_store_damaged(cluster: ClusterAnalysis) -> Iterator[Finding]:
    for node, answer in cluster.present.items():
        if answer.log_store is not None and answer.log_store.damage is not None:
            has_copies = ReplicationProperty.parse(cluster.layout.log_replication).copies > 1
            effect = "some records lack a copy" if has_copies else "some records have no other copy"
            yield FindingCode.LOG_STORE_DAMAGED.finding(
                Severity.WARNING if has_copies else Severity.ERROR,
                node_ids([node]),
                f"The log store of {cluster.named([node])} is damaged: {effect}.",
                [answer.log_store.damage],
                Remediation("Check the disk. To wait for the node's own repair, run", WAIT),
            )


RULES: Final = (data_lost, disk_full, disk_filling, log_store_failed, disk_slow, log_store_damaged)

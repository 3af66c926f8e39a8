"""Rules about the replicas and leaders of partitions."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, TypeAlias

from restate_node.protocol.diagnosis.catalog import WAIT, FindingCode
from restate_node.protocol.diagnosis.cluster_analysis import ClusterAnalysis
from restate_node.protocol.diagnosis.formatting import (
    by_number,
    node_ids,
    nodes_listed,
    numbered,
    some,
)
from restate_node.types.diagnosis.facts import BlockedReason, ReplicaFacts
from restate_node.types.diagnosis.findings import Finding, Remediation, Severity
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.processors import StoreTransfer, source_text
from restate_node.types.nodes import Role, WorkerState
from restate_node.types.texts.plurals import counted
from restate_node.types.texts.sizes import size_text

Replicas: TypeAlias = Sequence[tuple[PlainNodeId, ReplicaFacts]]

_STATES: Final = {
    BlockedReason.RECORD: (FindingCode.RECORD_NOT_APPLIED, "cannot apply a record"),
    BlockedReason.DAMAGE: (FindingCode.REPLICA_DAMAGED, "cannot use a damaged store"),
    BlockedReason.TRIM_GAP: (
        FindingCode.REPLICA_PARKED,
        "cannot start behind a trim gap without a snapshot",
    ),
    BlockedReason.OTHER: (FindingCode.REPLICA_PARKED, "cannot start"),
}


def obstacles(cluster: ClusterAnalysis) -> Iterator[Finding]:
    for obstacle, (code, state) in _STATES.items():
        stuck = [
            (node, replica)
            for node, replica in cluster.all_replicas()
            if replica.obstacle is obstacle and replica.transfer is None
        ]
        if stuck:
            problems = (f"{_name(node, replica)}: {replica.problem}" for node, replica in stuck)
            remedy = _way_out(cluster, obstacle, stuck[0][1].partition)
            yield _finding(code, cluster, stuck, state, list(problems), remedy)


def _way_out(cluster: ClusterAnalysis, obstacle: BlockedReason, partition: int) -> Remediation:
    hint = "restatectl partitions list"
    if obstacle is BlockedReason.RECORD:
        return Remediation(
            "Report this defect, with the file from", "restatectl doctor --bundle b.json"
        )
    if obstacle is BlockedReason.OTHER:
        return Remediation("Fix what the evidence names. To see the replicas, run", hint)
    if not cluster.active(partition):
        return Remediation("Start a node with another replica, or restore a backup. Then run", WAIT)
    if obstacle is BlockedReason.DAMAGE:
        return Remediation("Check the disk. To wait for the new store, run", WAIT)
    if any(a.options.get("worker.snapshots.destination") for a in cluster.present.values()):
        return Remediation("To give it a source, run", "restatectl snapshots create-snapshot")
    from_peers = (a.options.get("worker.snapshots.from-peers") for a in cluster.present.values())
    if set(filter(None, from_peers)) == {"true"}:
        action = "It asks the other replicas for a store. If this lasts, read its node's log."
        return Remediation(f"{action} To wait, run", WAIT)
    action = "Set worker.snapshots.from-peers = true on all nodes, and restart them. Then run"
    return Remediation(action, WAIT)


def stalled(cluster: ClusterAnalysis) -> Iterator[Finding]:
    behind = [(node, one) for node, one in cluster.all_replicas() if cluster.is_stalled(one)]
    if behind and not (cluster.has_impaired_nodes and cluster.outage):
        positions = [
            f"{_name(n, one)} stays at LSN {one.progress.applied_lsn}" for n, one in behind
        ]
        action = "Read the log of the node, and restart it if needed."
        if cluster.has_impaired_nodes or any(
            a.peers.broken_links for a in cluster.present.values()
        ):
            action = "Fix the findings about nodes and links first: a replica needs its log."
        remedy = Remediation(f"{action} To see the replicas, run", "restatectl partitions list")
        yield _finding(
            FindingCode.REPLICA_STALLED, cluster, behind, "cannot advance", positions, remedy
        )


def transfers(cluster: ClusterAnalysis) -> Iterator[Finding]:
    moving = [(node, one) for node, one in cluster.all_replicas() if one.transfer]
    progress = [f"{_name(n, one)} {_progress(one.transfer)}" for n, one in moving if one.transfer]
    if moving:
        state = f"{by_number(moving, 'is', 'are')} being rebuilt"
        remedy = Remediation("To wait for the transfer, run", "restatectl doctor --wait 30m")
        yield _finding(FindingCode.REPLICA_REBUILDING, cluster, moving, state, progress, remedy)


def _progress(transfer: StoreTransfer) -> str:
    source = source_text(transfer.source)
    if not transfer.size_bytes:
        return f"waits for its store from {source}"
    received, size = size_text(transfer.received_bytes), size_text(transfer.size_bytes)
    return f"has {received} of {size} from {source}"


def _finding(
    code: FindingCode,
    cluster: ClusterAnalysis,
    replicas: Replicas,
    state: str,
    evidence: Sequence[str],
    remedy: Remediation,
) -> Finding:
    """A finding about replicas that do not work. Its severity depends on the other replicas."""
    nodes, partitions = {node for node, _ in replicas}, {one.partition for _, one in replicas}
    stopped = partitions & (cluster.outage.partitions | cluster.stalled)
    severity = Severity.WARNING
    effect = "a failover takes longer" if cluster.calls_wait else "calls continue on other replicas"
    if stopped:
        severity, effect = Severity.ERROR, cluster.effect_of(stopped)
    elif code is FindingCode.REPLICA_REBUILDING and not partitions & _short_of_replicas(cluster):
        severity = Severity.NOTE
    which = f"The {by_number(replicas, 'replica', 'replicas')} of {some('partition', partitions)}"
    summary = f"{which} on {nodes_listed(nodes)} {state}: {effect}."
    subjects = (*node_ids(nodes), *numbered("partition", partitions))
    return code.finding(severity, subjects, summary, evidence, remedy)


def _name(node: PlainNodeId, replica: ReplicaFacts) -> str:
    return f"partition {replica.partition} on N{node}"


def differing(cluster: ClusterAnalysis) -> Iterator[Finding]:
    lsns = {r.partition: r.differs_at_lsn for _, r in cluster.all_replicas() if r.differs_at_lsn}
    if lsns:
        yield FindingCode.REPLICAS_DIFFER.finding(
            Severity.ERROR,
            numbered("partition", lsns),
            f"The replicas of {some('partition', lsns)} differ: "
            f"{cluster.despite_calls('handlers may see wrong state')}.",
            (f"those of partition {number} differed at LSN {lsn}" for number, lsn in lsns.items()),
            Remediation(
                "To see the keys that differ, run", f"restatectl partitions verify {min(lsns)}"
            ),
        )


def frozen_leaders(cluster: ClusterAnalysis) -> Iterator[Finding]:
    frozen = {n: node for a in cluster.present.values() for n, node in a.frozen_leaders.items()}
    stopped = {n: node for n, node in frozen.items() if node in cluster.absent}
    if not (shown := stopped or (frozen if cluster.layout.replicas > 1 else {})):
        return
    leaders = set(shown.values()) & cluster.nodes.keys()
    effect = cluster.despite_calls("no other replica would take over")
    yield FindingCode.LEADER_FROZEN.finding(
        Severity.ERROR if stopped else Severity.WARNING,
        (*numbered("partition", shown), *node_ids(leaders)),
        f"The leadership of {some('partition', shown)} is frozen on {cluster.named(leaders)}"
        + (f", which cannot lead: {cluster.effect_of(shown)}." if stopped else f": {effect}."),
        (f"partition {number} is frozen on N{node}" for number, node in sorted(shown.items())),
        Remediation(
            "To let another replica lead, run",
            f"restatectl partitions leadership unfreeze {' '.join(map(str, sorted(shown)))}",
        ),
    )


def no_leader(cluster: ClusterAnalysis) -> Iterator[Finding]:
    outage = cluster.outage
    partitions = {n for n in outage.partitions - outage.logs if not cluster.is_blocked(n)}
    if partitions and not cluster.has_impaired_nodes and not outage.metadata:
        yield FindingCode.NO_LEADER.finding(
            Severity.ERROR,
            numbered("partition", partitions),
            f"{some('partition', partitions).capitalize()} {by_number(partitions, 'has', 'have')} "
            f"no leader: {cluster.effect_of(partitions)}.",
            (_replicas_text(cluster, number) for number in sorted(partitions)),
            Remediation("If this lasts, run", f"restatectl why partition {min(partitions)}"),
        )


def too_few_replicas(cluster: ClusterAnalysis) -> Iterator[Finding]:
    hindered = {one.partition for _, one in cluster.all_replicas() if one.obstacle or one.transfer}
    partitions = _short_of_replicas(cluster) - hindered - cluster.outage.partitions
    if not partitions or cluster.has_impaired_nodes:
        return
    wanted, nodes = cluster.layout.replicas, cluster.nodes.values()
    active = {
        m.id for m in nodes if m.has_role(Role.WORKER) and m.worker_state is WorkerState.ACTIVE
    }
    workers = cluster.host_count(active)
    remedy = Remediation("To wait until they have caught up, run", WAIT)
    if 0 < workers < wanted:
        command = f"restatectl config set --partition-replication {workers}"
        remedy = Remediation(
            "Add a node with the worker role, or accept fewer replicas with", command
        )
        if drained := [m.id for m in nodes if m.has_role(Role.WORKER) and m.id not in active]:
            remedy = Remediation(
                "Add a node with the worker role, or activate a drained one again with",
                f"restatectl nodes set-worker-state --node {','.join(node_ids(drained))} "
                "--worker-state active",
            )
    yield FindingCode.TOO_FEW_REPLICAS.finding(
        Severity.WARNING,
        numbered("partition", partitions),
        f"{some('partition', partitions).capitalize()} {by_number(partitions, 'has', 'have')} "
        f"fewer than {wanted} working replicas: "
        f"{cluster.despite_calls('a failover takes longer')}.",
        (_replicas_text(cluster, number) for number in sorted(partitions)),
        remedy,
    )


def _short_of_replicas(cluster: ClusterAnalysis) -> set[int]:
    layout = cluster.layout
    return {n for n in range(layout.partitions) if len(cluster.active(n)) < layout.replicas}


def _replicas_text(cluster: ClusterAnalysis, partition: int) -> str:
    replicas, active = cluster.replicas[partition], cluster.active(partition)
    return (
        f"partition {partition} has {counted(len(replicas), 'replica')}, {len(active)} up to date"
    )


RULES: Final = (
    obstacles,
    stalled,
    transfers,
    differing,
    frozen_leaders,
    no_leader,
    too_few_replicas,
)

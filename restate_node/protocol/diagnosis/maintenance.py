"""Diagnosis rules about problems that cause failures later: trimming, certificates, clocks,
configuration.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from restate_node.protocol.diagnosis.catalog import WAIT, FindingCode
from restate_node.protocol.diagnosis.cluster_analysis import ClusterAnalysis
from restate_node.protocol.diagnosis.formatting import (
    listed,
    node_ids,
    nodes_listed,
    numbered,
    span,
)
from restate_node.protocol.diagnosis.shared_options import shared_option
from restate_node.types.data_format import release_of
from restate_node.types.diagnosis.facts import (
    NO_SNAPSHOT_INTERVAL,
    UNSHARED_SNAPSHOTS,
    CertificateFacts,
)
from restate_node.types.diagnosis.findings import Finding, Remediation, Severity
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.replication import ReplicationProperty

SATURATED: Final = 0.85


def _by_value(values: Iterable[tuple[PlainNodeId, str]]) -> dict[str, list[PlainNodeId]]:
    nodes = defaultdict[str, list[PlainNodeId]](list)
    for node, value in values:
        nodes[value].append(node)
    return nodes


def repository(cluster: ClusterAnalysis) -> Iterator[Finding]:
    replicas = cluster.all_replicas()
    failures = {node: one.repository_failure for node, one in replicas if one.repository_failure}
    if failures:
        yield FindingCode.REPOSITORY_FAILS.finding(
            Severity.WARNING,
            node_ids(failures),
            f"The snapshot repository fails for {nodes_listed(failures)} "
            f"({failures[min(failures)]}): "
            f"{cluster.despite_calls('logs or old snapshots pile up')}.",
            (f"N{node}: {failure}" for node, failure in failures.items()),
            Remediation(
                "Repair the object store, or correct [worker.snapshots] and restart the nodes. "
                "To try it, run",
                "restatectl snapshots create-snapshot",
            ),
        )


def untrimmed(cluster: ClusterAnalysis) -> Iterator[Finding]:
    reasons = {one.partition: one.untrimmed for _, one in cluster.all_replicas() if one.untrimmed}
    remedy = Remediation("Change that setting on all nodes, restart them, and then run", WAIT)
    copies = ReplicationProperty.parse(cluster.layout.log_replication).copies
    if NO_SNAPSHOT_INTERVAL in reasons.values():
        action = 'Set worker.snapshots.snapshot-interval on all nodes, such as "1h". Then run'
        remedy = Remediation(action, WAIT)
    elif UNSHARED_SNAPSHOTS in reasons.values():
        action = "Give all hosts one worker.snapshots.destination that they share. Then run"
        remedy = Remediation(action, WAIT)
    elif cluster.layout.replicas < copies:
        command = f"restatectl config set --partition-replication {copies}"
        remedy = Remediation(
            "Configure snapshots and restart the nodes, or run",
            command,
            "More replicas take more space.",
        )
    if reasons:
        yield FindingCode.LOGS_NOT_TRIMMED.finding(
            Severity.WARNING,
            numbered("log", reasons),
            f"The logs are never trimmed ({reasons[min(reasons)]}): "
            f"{cluster.despite_calls('the disks fill up')}.",
            reasons.values(),
            remedy,
        )


def certificates(cluster: ClusterAnalysis) -> Iterator[Finding]:
    expiring = [
        (node, certificate)
        for node, answer in sorted(cluster.answers.items())
        for certificate in answer.security.certificates
        if certificate.needs_renewal
    ]
    if not expiring:
        return
    node, first = min(expiring, key=lambda found: found[1].left_ms)
    is_valid = first.left_ms > 0
    effect = "then new connections fail" if is_valid else "new connections fail"
    yield (
        FindingCode.CERTIFICATE_EXPIRES if is_valid else FindingCode.CERTIFICATE_EXPIRED
    ).finding(
        Severity.WARNING if is_valid else Severity.ERROR,
        node_ids(node for node, _ in expiring),
        f"The certificate {first.file} of {cluster.named([node])} {_expiry(first)}: {effect}.",
        (f"{one.file} of N{node} {_expiry(one)}" for node, one in expiring),
        Remediation("Replace the file. The node reads it without a restart. Then run", WAIT),
    )


def _expiry(certificate: CertificateFacts) -> str:
    left_ms = certificate.left_ms
    return f"expires in {span(left_ms)}" if left_ms > 0 else f"expired {span(-left_ms)} ago"


def provider_keys(cluster: ClusterAnalysis) -> Iterator[Finding]:
    failing = {n: answer.provider for n, answer in cluster.answers.items() if answer.provider}
    if not failing:
        return
    keyless = [one for one in failing.values() if not one.has_keys]
    effect = "its tokens are refused" if keyless else "new and withdrawn keys go unnoticed"
    yield FindingCode.PROVIDER_KEYS_MISSING.finding(
        Severity.ERROR if any(one.is_required for one in keyless) else Severity.WARNING,
        node_ids(failing),
        f"The keys of the identity provider do not reach {nodes_listed(failing)}: {effect}.",
        (f"N{node}: {one.problem}" for node, one in sorted(failing.items())),
        Remediation("Repair the provider, or the options of [auth.jwt]. Then run", WAIT),
    )


def rejected_files(cluster: ClusterAnalysis) -> Iterator[Finding]:
    reasons = {n: answer.security.rejected_files for n, answer in sorted(cluster.answers.items())}
    if nodes := [node for node in reasons if reasons[node]]:
        yield FindingCode.FILE_REJECTED.finding(
            Severity.WARNING,
            node_ids(nodes),
            f"A changed file cannot be used on {nodes_listed(nodes)}: its last good version stays "
            "in force, and the next start may fail.",
            (f"N{node}: {reason}" for node in nodes for reason in reasons[node]),
            Remediation("Correct the file. The node reads it without a restart. Then run", WAIT),
        )


def traces(cluster: ClusterAnalysis) -> Iterator[Finding]:
    problems = {n: a.trace_problem for n, a in sorted(cluster.answers.items()) if a.trace_problem}
    if problems:
        yield FindingCode.TRACES_LOST.finding(
            Severity.WARNING,
            node_ids(problems),
            f"The spans of {nodes_listed(problems)} do not reach their receiver: "
            f"{cluster.despite_calls('traces are incomplete')}.",
            (f"N{node}: {problem}" for node, problem in problems.items()),
            Remediation(
                "Repair the receiver, or correct the options for tracing and restart the nodes. "
                "Then run",
                WAIT,
            ),
        )


def clocks(cluster: ClusterAnalysis) -> Iterator[Finding]:
    ahead_ms = {
        node: by_ms
        for answer in cluster.present.values()
        for node, by_ms in sorted(answer.peers.clocks_ahead_ms.items())
        if node in cluster.present
    }
    if ahead_ms:
        worst_ms = max(map(abs, ahead_ms.values()))
        yield FindingCode.CLOCK_WRONG.finding(
            Severity.WARNING,
            node_ids(ahead_ms),
            f"The clock of {cluster.named(ahead_ms)} is off by {span(worst_ms)}: "
            f"{cluster.despite_calls('TLS and signed requests may fail')}.",
            (
                f"N{node} is {abs(ms) / 1000:.1f} s {'ahead of' if ms > 0 else 'behind'} the others"
                for node, ms in ahead_ms.items()
            ),
            Remediation("Synchronise the clock of its machine, and then run", WAIT),
        )


def options(cluster: ClusterAnalysis) -> Iterator[Finding]:
    answers = sorted(cluster.answers.items())
    values = {
        key: _by_value((node, a.options[key]) for node, a in answers if key in a.options)
        for key in sorted({key for _, answer in answers for key in answer.options})
    }
    if differing := {key: nodes for key, nodes in values.items() if len(nodes) > 1}:
        concerns_data = any(one and one.concerns_data for one in map(shared_option, differing))
        effect = "data may be kept where others do not look for it" if concerns_data else None
        yield FindingCode.OPTIONS_DIFFER.finding(
            Severity.WARNING if concerns_data else Severity.NOTE,
            differing,
            f"The nodes differ in {listed(differing)}: "
            f"{effect or 'the behaviour of a call depends on its node'}.",
            (
                f"{key} is {value or 'unset'} on {nodes_listed(nodes)}"
                for key, by_value in differing.items()
                for value, nodes in by_value.items()
            ),
            Remediation(
                "Set these options alike on all nodes, and restart those that log "
                "`need a restart`. Then run",
                WAIT,
            ),
        )


def pending_restarts(cluster: ClusterAnalysis) -> Iterator[Finding]:
    keys = {n: a.awaiting_restart for n, a in sorted(cluster.answers.items()) if a.awaiting_restart}
    if keys:
        yield FindingCode.RESTART_PENDING.finding(
            Severity.NOTE,
            node_ids(keys),
            f"Changed options of {cluster.named(keys)} take effect only at a restart.",
            (f"N{node}: {', '.join(changed)}" for node, changed in keys.items()),
            Remediation("Restart one node after the other. After each, run", WAIT),
        )


def releases(cluster: ClusterAnalysis) -> Iterator[Finding]:
    """Report mixed releases. It is only a note, so `doctor --wait` can pace a rolling upgrade."""
    known = cluster.nodes.items()
    by_release = _by_value((n, release_of(m.binary_version)) for n, m in known)
    if len(by_release) > 1:
        yield FindingCode.MIXED_RELEASES.finding(
            Severity.NOTE,
            node_ids(cluster.nodes),
            f"The nodes run the releases {listed(sorted(by_release))}: "
            f"{cluster.despite_calls('new features wait for the last upgrade')}.",
            (
                f"{release} on {nodes_listed(nodes)}"
                for release, nodes in sorted(by_release.items())
            ),
            Remediation("Upgrade one node after the other. After each, run", WAIT),
        )


def side_doors(cluster: ClusterAnalysis) -> Iterator[Finding]:
    """No running node has this fact. A stored support bundle must keep its verdict, though."""
    if nodes := [n for n, answer in cluster.answers.items() if answer.security.has_side_door]:
        yield FindingCode.NODES_PORT_OPEN.finding(
            Severity.WARNING,
            node_ids(nodes),
            f"The port for nodes (5122 by default) is open on {nodes_listed(nodes)}: its clients "
            "can do everything without a token.",
            (f"N{node} is at {cluster.nodes[node].address}" for node in sorted(nodes)),
            Remediation("Set cluster-secret on all nodes, restart them, and then run", WAIT),
        )


def mounted_files(cluster: ClusterAnalysis) -> Iterator[Finding]:
    files = [
        (node, path, is_replaced)
        for node, answer in sorted(cluster.answers.items())
        for path, is_replaced in answer.security.mounted_files.items()
    ]
    replaced = [file for file in files if file[2]]
    if nodes := sorted({node for node, _, _ in replaced or files}):
        effect = "was replaced outside, and the old one stays in use" if replaced else "is in use"
        yield FindingCode.FILE_MOUNTED_ALONE.finding(
            Severity.WARNING if replaced else Severity.NOTE,
            node_ids(nodes),
            f"A file that is mounted by itself {effect} on {nodes_listed(nodes)}: a new file of "
            "that name does not reach the node.",
            (f"N{node}: {path}" for node, path, _ in replaced or files),
            Remediation("Mount its directory instead, restart the node, and then run", WAIT),
        )


def open_ports(cluster: ClusterAnalysis) -> Iterator[Finding]:
    ports = {node: answer.security.open_ports for node, answer in sorted(cluster.answers.items())}
    if nodes := [node for node in ports if ports[node]]:
        yield FindingCode.PORTS_OPEN.finding(
            Severity.NOTE,
            node_ids(nodes),
            f"Ports of {nodes_listed(nodes)} are open to all: any client in the network can use "
            "them.",
            (f"N{node} listens on {', '.join(ports[node])}" for node in nodes),
            Remediation(
                "Narrow trusted-networks, or protect the ports as `restatectl docs security` says. "
                "Then run",
                WAIT,
            ),
        )


def idle_cores(cluster: ClusterAnalysis) -> Iterator[Finding]:
    """Suggest more members, except for one partition: they cannot share its work."""
    loads = {
        node: answer.load
        for node, answer in cluster.present.items()
        if answer.load.loop_busy >= SATURATED and answer.load.idle_cores >= 1
        if len(answer.replicas) > 1
    }
    if loads:
        yield FindingCode.CORES_IDLE.finding(
            Severity.NOTE,
            node_ids(loads),
            f"The event loop of {cluster.named(loads)} is saturated while cores are idle: more "
            "members would serve more calls.",
            (
                f"the loop of N{node} is busy {load.loop_busy * 100:.0f} % of the time, and "
                f"{load.idle_cores:.1f} cores are idle"
                for node, load in loads.items()
            ),
            Remediation("Restart with a higher --members, or with --members auto. Then run", WAIT),
        )


RULES: Final = (
    repository,
    untrimmed,
    certificates,
    provider_keys,
    rejected_files,
    traces,
    clocks,
    options,
    pending_restarts,
    releases,
    side_doors,
    mounted_files,
    open_ports,
    idle_cores,
)

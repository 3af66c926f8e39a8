"""Turns facts into a diagnosis.

Invariant: the verdict is healthy only if every node has answered, the metadata store and every
partition have a leader, every log has a write quorum, and no rule finds more than a note.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from restate_node.protocol.diagnosis import (
    availability,
    backups,
    maintenance,
    redundancy,
    replicas,
    stores,
    workload,
)
from restate_node.protocol.diagnosis.catalog import OF_APPLICATIONS, WAIT, FindingCode
from restate_node.protocol.diagnosis.cluster_analysis import ClusterAnalysis
from restate_node.protocol.diagnosis.formatting import by_number, listed, span
from restate_node.types.diagnosis.facts import ClusterFacts
from restate_node.types.diagnosis.findings import (
    Diagnosis,
    Finding,
    HealthStatus,
    Remediation,
    Severity,
)

RULES: Final = tuple(
    rule
    for topic in (availability, stores, redundancy, replicas, workload, backups, maintenance)
    for rule in topic.RULES
)
_SEVERITIES: Final = tuple(Severity)
_RANKS: Final = {code.text: rank for rank, code in enumerate(FindingCode)}
_VERDICTS: Final = {Severity.ERROR: HealthStatus.ERROR, Severity.WARNING: HealthStatus.WARNING}


def judge(facts: ClusterFacts, *, before_stop: bool = False) -> Diagnosis:
    """Diagnose a cluster: apply all rules to the facts, and sort the findings worst first.

    The worst finding determines the verdict. `before_stop` asks whether a node may be stopped, so
    findings about applications are only notes.
    """
    if facts.layout is None or not facts.layout.partitions:
        return Diagnosis(
            HealthStatus.UNKNOWN, (_not_joined(facts) if facts.nodes else _silence(facts),)
        )
    cluster = ClusterAnalysis(facts, facts.layout)
    findings = [finding for rule in RULES for finding in rule(cluster)]
    if before_stop:
        findings = [
            replace(one, severity=Severity.NOTE) if one.code in OF_APPLICATIONS else one
            for one in findings
        ]
    findings.sort(key=lambda finding: (_SEVERITIES.index(finding.severity), _RANKS[finding.code]))
    worst = findings[0].severity if findings else Severity.NOTE
    return Diagnosis(_VERDICTS.get(worst, HealthStatus.HEALTHY), tuple(findings))


def _silence(facts: ClusterFacts) -> Finding:
    reasons = [f"{silence.name}: {silence.reason}" for silence in facts.silences]
    return FindingCode.NO_ANSWER.finding(
        Severity.ERROR,
        (silence.name for silence in facts.silences),
        f"No node gives a diagnosis{f' ({reasons[0]})' if reasons else ''}.",
        reasons,
        Remediation("Fix that node, or ask another one with", "restatectl doctor --addresses URL"),
    )


def _not_joined(facts: ClusterFacts) -> Finding:
    if (finding := backups.before_restore(facts.nodes)) is not None:
        return finding
    names = [node.name for node in facts.nodes]
    waits = f"{listed(names)} {by_number(names, 'waits', 'wait')}"
    summary = f"{waits} for a majority of the metadata servers: no call succeeds there."
    remedy = Remediation("Start the other nodes, and then run", WAIT)
    if all(node.awaits_provisioning for node in facts.nodes):
        summary = f"{waits} for a cluster: no call succeeds before it is provisioned."
        risk = (
            "It makes an empty cluster. If there is one, check metadata-client.addresses instead."
        )
        remedy = Remediation("To found a new cluster, run", "restatectl provision", risk)
    uptimes = (f"{node.name} has run for {span(node.uptime_ms)}" for node in facts.nodes)
    return FindingCode.NOT_JOINED.finding(Severity.ERROR, names, summary, uptimes, remedy)

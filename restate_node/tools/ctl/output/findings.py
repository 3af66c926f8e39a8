"""A diagnosis as text. The first line has the verdict, the cause and the next command."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from msgspec.structs import replace

from restate_node.protocol.diagnosis.backups import backup_of, proof_text
from restate_node.tools.ctl.errors import one_line
from restate_node.types.diagnosis.facts import ClusterFacts
from restate_node.types.diagnosis.findings import (
    NO_RISK,
    Diagnosis,
    Finding,
    HealthStatus,
    Severity,
)
from restate_node.types.texts.plurals import counted


def for_directory(diagnosis: Diagnosis, data_dir: str | None) -> Diagnosis:
    """Add `--data-dir` to the commands in the remedies, to reach a node that may have no port."""
    if data_dir is None:
        return diagnosis
    program = shlex.join(["restatectl", "--data-dir", data_dir])

    def addressed(finding: Finding) -> Finding:
        command = finding.remedy.command
        if "--address" not in command:
            command = command.replace("restatectl", program, 1)
        return replace(finding, remedy=replace(finding.remedy, command=command))

    return replace(diagnosis, findings=tuple(map(addressed, diagnosis.findings)))


def diagnosis_lines(diagnosis: Diagnosis, facts: ClusterFacts) -> Iterator[str]:
    """All findings, each with its evidence."""
    if is_healthy := diagnosis.verdict is HealthStatus.HEALTHY:
        yield _healthy(facts)
    for number, finding in enumerate(diagnosis.findings):
        if number or is_healthy:
            yield ""
        yield headline(diagnosis, finding)
        yield from (f"  - {one_line(line)}" for line in finding.evidence)
        if finding.remedy.risk != NO_RISK:
            yield f"  Risk: {finding.remedy.risk}"
        yield f"  See `restatectl docs findings/{finding.code}`"
    if (backup := backup_of(facts.nodes)) is not None:
        yield from ("", one_line(proof_text(backup)))


def verdict_lines(diagnosis: Diagnosis) -> Iterator[str]:
    """The verdict and a line for each error and warning, for the end of `status`."""
    found = [one for one in diagnosis.findings if one.severity is not Severity.NOTE]
    more = " (`restatectl doctor` has the details)" if found else ""
    yield f"Verdict: {diagnosis.verdict.value}{more}"
    yield from (headline(diagnosis, finding) for finding in found)


def headline(diagnosis: Diagnosis, finding: Finding) -> str:
    """One line with the cause, its effect and the remedy."""
    label = diagnosis.verdict if diagnosis.verdict is HealthStatus.UNKNOWN else finding.severity
    remedy = finding.remedy
    return one_line(f"{label.value}: {finding.summary} {remedy.action} `{remedy.command}`.")


def _healthy(facts: ClusterFacts) -> str:
    assert facts.layout is not None, "a healthy cluster has one"
    nodes, partitions = len(facts.layout.members), facts.layout.partitions
    hosts = len({node.host for node in facts.layout.members})
    where = f" on {counted(hosts, 'host')}" if hosts < nodes else ""
    size = counted(nodes, "node") + where
    return f"healthy: {size}, {counted(partitions, 'partition')} with leaders."

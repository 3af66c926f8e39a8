"""What a diagnosis says. As JSON, these structs are the output of `restatectl doctor --json`."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

import msgspec

NO_RISK: Final = "None."


class Severity(StrEnum):
    """How serious a finding is. The members are ordered worst first."""

    ERROR = "error"
    """Calls fail, or data is at risk now."""
    WARNING = "warning"
    """Redundancy is reduced, or something will fail if left alone."""
    NOTE = "note"
    """Advice."""


class HealthStatus(StrEnum):
    """The state of the cluster in one word. Their order gives the exit codes of `doctor`."""

    HEALTHY = "healthy"
    WARNING = "warning"
    ERROR = "error"
    UNKNOWN = "unknown"


class Remediation(msgspec.Struct, frozen=True):
    """The remedy for a finding: a sentence of advice, the command to run, and its risk."""

    action: str
    command: str
    risk: str = NO_RISK


class Finding(msgspec.Struct, frozen=True):
    """One problem that a diagnosis has found. `summary` names its cause and effect on callers."""

    code: str
    severity: Severity
    subjects: tuple[str, ...]
    summary: str
    evidence: tuple[str, ...]
    remedy: Remediation


class Diagnosis(msgspec.Struct, frozen=True):
    """The verdict, and the findings with the worst first."""

    verdict: HealthStatus
    findings: tuple[Finding, ...]

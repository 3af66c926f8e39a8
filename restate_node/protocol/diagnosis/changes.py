"""Decides when a finding has begun or ended, for the log of a node.

A finding begins when two diagnoses in a row have it, so a start or a change of leaders logs
nothing.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple, TypeAlias

from restate_node.types.diagnosis.findings import Finding, Severity

_Key: TypeAlias = tuple[str, Severity, tuple[str, ...]]


class FindingChanges(NamedTuple):
    """The findings that have begun and ended since the last diagnosis."""

    begun: list[Finding]
    ended: list[Finding]


class OpenFindings:
    """The findings that have begun and not ended.

    A finding is identified by its code, severity and first subject.
    """

    def __init__(self) -> None:
        self._seen: set[_Key] = set()
        self._open: dict[_Key, Finding] = {}

    def update(self, findings: Iterable[Finding]) -> FindingChanges:
        """Take the next diagnosis."""
        now = {(one.code, one.severity, one.subjects[:1]): one for one in findings}
        before = self._open
        self._open = {key: one for key, one in now.items() if key in self._seen}
        self._seen = set(now)
        return FindingChanges(
            [one for key, one in self._open.items() if key not in before],
            [one for key, one in before.items() if key not in now],
        )

"""The cases of `benchmarks.calls`, with the rounds that were measured, and their rows."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from statistics import median
from typing import Final

from benchmarks.calls.call_load import CallRound
from benchmarks.calls.workloads import WORKLOADS
from benchmarks.common.markdown import figure, markdown_table, ratios, spread
from benchmarks.common.other_load import Share, mean_share, verdict

RESTART: Final = "restart"
"""In place of a workload: the nodes start again, and answer one call."""
COLUMNS: Final = {
    "calls_per_s": ("calls/s", ",.0f"),
    "p50_ms": ("p50 ms", ".2f"),
    "p99_ms": ("p99 ms", ".2f"),
    "memory_mb": ("memory MB", ".0f"),
    "processor_ms": ("CPU ms per call", ".2f"),
}


@dataclass(frozen=True, slots=True)
class Case:
    """The rounds of both servers with one workload and one number of calls in flight."""

    in_flight: int
    ours: list[CallRound] = field(default_factory=list)
    theirs: list[CallRound] = field(default_factory=list)
    workload: str = "noop"
    nodes: int = 1
    members: int = 1

    @property
    def title(self) -> str:
        nodes = f"{self.nodes} nodes: " if self.nodes > 1 else ""
        members = f"{self.members} members: " if self.members > 1 else ""
        if self.workload == RESTART:
            return f"{nodes}{members}restart to the first call"
        return nodes + members + WORKLOADS[self.workload].title

    @property
    def full_title(self) -> str:
        return f"{self.title}, {self.in_flight} in flight"

    def rows(self) -> list[list[str]]:
        """A row for each server, and one for their ratios."""
        ours, theirs, both = [str(self.in_flight), "ours"], ["", "theirs"], ["", "ours / theirs"]
        for name, (_, form) in COLUMNS.items():
            left, right = self._values(name)
            ours.append(spread(left, form))
            theirs.append(spread(right, form))
            both.append(ratios(left, right))
        return [ours, theirs, both] if self.theirs else [ours]

    def cells(self) -> dict[str, str]:
        """One row for both servers, by the titles of its columns."""
        ratio = {"ratio": ratios(*self._values("calls_per_s"))} if self.theirs else {}
        return {
            "one call is": self.title,
            "in flight": str(self.in_flight),
            "calls/s": "" if self.workload == RESTART else self._medians("calls_per_s"),
            **ratio,
            "p50 ms": self._medians("p50_ms"),
            "CPU ms per call": self._medians("processor_ms"),
            "memory, MB": self._medians("memory_mb"),
        }

    def _medians(self, name: str) -> str:
        return " / ".join(figure(median(values)) for values in self._values(name) if values)

    def _values(self, name: str) -> tuple[list[float], list[float]]:
        ours = [getattr(one, name) for one in self.ours]
        return ours, [getattr(one, name) for one in self.theirs]


def all_cases() -> list[Case]:
    """The rows of the manual's table. Those that leave much data come last on their nodes."""
    return [
        Case(1, workload=RESTART),
        Case(64, workload="noop"),
        Case(1, workload="steps"),
        Case(64, workload="steps"),
        Case(64, workload="nine"),
        Case(1, workload="long"),
        Case(64, workload="workflow"),
        Case(1, workload="object"),
        Case(64, workload="object"),
        Case(64, workload="hot"),
        Case(64, workload="chain"),
        Case(1, workload="fanout"),
        Case(64, workload="delayed"),
        Case(16, workload="large"),
        Case(16, workload="repeated"),
        Case(64, workload="steps", members=2),
        Case(64, workload="workflow", members=2),
        Case(64, workload="object", members=2),
        Case(64, workload="delayed", members=2),
        Case(1, workload="steps", nodes=3),
        Case(64, workload="steps", nodes=3),
        Case(64, workload="object", nodes=3),
    ]


def others_shares(cases: Sequence[Case]) -> dict[str, Share]:
    """What other processes took during the rounds of each case, on the more disturbed server."""

    def share_of(case: Case) -> Share:
        means = (mean_share(one.others_share for one in side) for side in (case.ours, case.theirs))
        return max((mean for mean in means if mean is not None), default=None)

    return {case.full_title: share_of(case) for case in cases}


def as_markdown(cases: Sequence[Case]) -> str:
    """Medians as ours / theirs. The ratio compares rates, so above 1 is better for us."""
    return markdown_table([case.cells() for case in cases], verdict(others_shares(cases)))

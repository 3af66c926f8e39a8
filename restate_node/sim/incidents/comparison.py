"""Compares an incident with and without each mechanism that takes work from a node.

G5  with a mechanism, no more calls fail and no more steps repeat than without it, beyond the spread
    between seeds

If the event pauses or restarts a node, each of that node's steps may repeat once.

Three incidents are exceptions, with fixed bounds. On slow disks, a failover takes longer than a
pause of five seconds, and nobody can know how long a pause will last. With a round trip of three
seconds, no connection opens in time, so a link whose connections are all reset stays broken. Such a
link also stays broken if the certificates have expired. Demotion then saves most calls, but the
steps that run on the demoted node repeat.

These runs trigger neither the replacement of a dead node's replicas nor that of a hung member.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Final

from restate_node.runtime.simulated.patching import Patch
from restate_node.sim.incidents.faults import Event, Fault
from restate_node.sim.incidents.run import IncidentResult, run_incident
from restate_node.sim.mutant import Mutant

SEEDS: Final = (1, 2, 3)
SPREAD_MIN: Final = 1
"""The least spread that a comparison assumes, since few seeds can agree by chance."""


@dataclass(frozen=True, slots=True)
class Mechanism:
    """An automatic mechanism that moves work away from a node, and a mutant that removes it."""

    name: str
    removal: Mutant
    sign: str
    """A log line or a failed health check has this text whenever the mechanism acts."""


@dataclass(frozen=True, slots=True)
class Comparison:
    """The runs of one incident, seed by seed."""

    runs: Sequence[IncidentResult]
    without: dict[str, Sequence[IncidentResult]]
    """The runs without each mechanism. One that has acted in no run is missing: without it, the
    runs are the same."""

    def violations(self) -> Iterator[str]:
        """The violated invariants."""
        yield from (finding for run in self.runs for finding in run.findings)
        for name, others in self.without.items():
            for what, ours, theirs in (
                ("calls fail", [r.failed for r in self.runs], [r.failed for r in others]),
                ("steps repeat", [r.repeated for r in self.runs], [r.repeated for r in others]),
            ):
                if fmean(ours) - fmean(theirs) > max(max(theirs) - min(theirs), SPREAD_MIN):
                    yield f"G5 violated: {ours} {what} with {name}, and {theirs} without"

    def __str__(self) -> str:
        rows = {"all": self.runs} | {f"without {name}": one for name, one in self.without.items()}
        return "; ".join(
            f"{name}: " + " ".join(f"{run.failed}/{run.repeated}" for run in runs)
            for name, runs in rows.items()
        )


def compare(
    fault: Fault,
    event: Event,
    mechanisms: Iterable[Mechanism],
    seeds: Sequence[int] = SEEDS,
    bug: Sequence[Patch] = (),
) -> Comparison:
    """Run the incident with all mechanisms, and again without each one that has acted."""
    runs = {seed: run_incident(seed, fault, event, bug) for seed in seeds}
    without: dict[str, Sequence[IncidentResult]] = {}
    for mechanism in mechanisms:
        again = {
            seed: run_incident(seed, fault, event, (*bug, *mechanism.removal.patches))
            for seed, run in runs.items()
            if any(mechanism.sign in report for report in run.reports)
        }
        if again:
            without[mechanism.name] = list((runs | again).values())
    return Comparison(list(runs.values()), without)

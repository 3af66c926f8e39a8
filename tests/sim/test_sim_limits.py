"""Simulated clusters with rules and calls in scopes."""

from __future__ import annotations

import pytest

from restate_node.sim.__main__ import failure_text
from restate_node.sim.faults.budget import FaultBudget
from restate_node.sim.load import CallKind, WorkloadSpec
from restate_node.sim.run import Report, RunOptions, run_seed
from restate_node.sim.scenario import Scenario
from restate_node.sim.world import WorldOptions

SHORT = FaultBudget(seconds=4.0, faults_min=2, faults_max=4, down_seconds_max=2.0)


def run(seed: int, mutant: str | None = None) -> Report:
    load = WorkloadSpec((CallKind.ONCE,), outages_max=1, meddling_probability=0.2, limits_seed=seed)
    world = WorldOptions(scenario=Scenario(load=load))
    return run_seed(RunOptions(seed, mutant=mutant, budget=SHORT, world=world))


@pytest.mark.slow
def test_limits_survive_troubles() -> None:
    """Goal: all invariants hold while rules change and nodes fail. How: a short run."""
    report = run(1)
    assert report.is_green, failure_text(report)
    assert report.answered > 20


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mutant", "checker"),
    [
        ("one-slot-too-many", "F1"),
        ("tokens-pile-up", "F2"),
        ("last-come-first-served", "F3"),
        ("waiting-frees-slot", "F4"),
    ],
)
def test_each_checker_finds_its_mutant(mutant: str, checker: str) -> None:
    """Goal: the load reaches the limits. How: a few seeds with a planted bug."""
    findings = (finding for seed in range(1, 10) for finding in run(seed, mutant).findings)
    assert any(finding.startswith(f"{checker} violated") for finding in findings)

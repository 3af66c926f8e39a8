"""Ingestion in simulated clusters with faults."""

from __future__ import annotations

import pytest

from restate_node.sim.__main__ import failure_text
from restate_node.sim.faults.budget import FaultBudget
from restate_node.sim.load import CallKind, WorkloadSpec
from restate_node.sim.run import Report, RunOptions, run_seed
from restate_node.sim.scenario import Scenario
from restate_node.sim.world import WorldOptions


def run(seed: int, mutant: str | None = None) -> Report:
    scenario = Scenario(
        load=WorkloadSpec((CallKind.COUNTER,), pause_seconds=1.0), has_ingestion=True
    )
    budget = FaultBudget(seconds=6.0, faults_min=2, faults_max=3, down_seconds_max=2.0)
    return run_seed(RunOptions(seed, mutant, WorldOptions(scenario=scenario), budget))


@pytest.mark.slow
def test_records_survive_faults() -> None:
    """Goal: each offset is invoked once, in order. How: a short run with all checkers."""
    report = run(1)
    assert report.is_green, failure_text(report)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mutant", "text"),
    [
        ("highest-offset-is-new", "was invoked again"),
        ("batch-overtakes-backlog", "after offset"),
        ("full-backlog-acknowledges", "never invoked"),
    ],
)
def test_bugs_are_found(mutant: str, text: str) -> None:
    """Goal: the load reaches duplicates, backlogs and full backlogs. How: a bug in each."""
    assert any(text in finding for seed in range(1, 21) for finding in run(seed, mutant).findings)

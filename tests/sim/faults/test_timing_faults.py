"""Clusters whose nodes all live, with slow processors and a wrong clock."""

from __future__ import annotations

import pytest

from restate_node.sim.__main__ import failure_text
from restate_node.sim.faults.budget import FaultBudget
from restate_node.sim.run import Report, RunOptions, run_seed
from restate_node.sim.scenario import MANY_PARTITIONS, Scenario
from restate_node.sim.world import WorldOptions

SUNNY = FaultBudget(1.0, 0, 0, down_seconds_max=1.0)
STEADY_SECONDS = 11.0
"""After that, leaders may move to spread the load."""


def strained(seed: int, partitions: int, mutant: str | None = None) -> Report:
    scenario = Scenario(partitions=partitions, quiet_seconds=STEADY_SECONDS)
    world = WorldOptions(partitions=partitions, scenario=scenario)
    return run_seed(RunOptions(seed, mutant, world, SUNNY))


@pytest.mark.slow
def test_leaders_stay_while_all_nodes_live() -> None:
    """Goal: an overloaded node is not a dead one. How: as many partitions as by default."""
    report = strained(5, MANY_PARTITIONS)
    assert report.is_green, failure_text(report)


@pytest.mark.slow
@pytest.mark.parametrize("mutant", ("future-is-false", "slow-is-dead"))
def test_moves_without_a_cause_are_found(mutant: str) -> None:
    """Goal: the checker has teeth. How: nodes that take each other for dead."""
    reports = (strained(seed, 2, mutant) for seed in range(1, 20))
    assert any(f.startswith("C6 violated") for report in reports for f in report.findings)

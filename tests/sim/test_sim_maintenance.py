"""Restarts in order and pinned leaders, alone and among faults."""

from __future__ import annotations

import pytest

from restate_node.runtime.simulated.random_streams import RandomStreams
from restate_node.sim.__main__ import failure_text
from restate_node.sim.faults.budget import FaultBudget
from restate_node.sim.faults.nemesis import IMPAIRING, PowerOutage, Restart, end, plan_all
from restate_node.sim.load import CallKind, WorkloadSpec
from restate_node.sim.run import RunOptions, run_seed
from restate_node.sim.scenario import Scenario
from restate_node.sim.world import WorldOptions

HOSTS = ("n1", "n2", "n3")
SCENARIO = Scenario(load=WorkloadSpec((CallKind.PROGRAM,), 0.3, has_maintenance=True))
WORLD = WorldOptions(scenario=SCENARIO)
NO_FAULTS = FaultBudget(1.0, 0, 0, down_seconds_max=1.0)


def test_restarts_keep_to_the_budget_and_change_no_other_fault() -> None:
    """Goal: one host is away at a time, and a seed keeps its faults. How: 100 schedules."""
    counts: set[int] = set()
    for seed in range(100):
        faults = plan_all(RandomStreams(seed), HOSTS, FaultBudget(), SCENARIO)
        others = tuple(fault for fault in faults if not isinstance(fault, Restart))
        assert others == plan_all(RandomStreams(seed), HOSTS, FaultBudget(), Scenario())
        counts.add(len(faults) - len(others))
        away = [fault for fault in faults if isinstance(fault, (*IMPAIRING, PowerOutage))]
        for restart in set(faults).difference(others):
            assert [one for one in away if one.at < end(restart) and restart.at < end(one)] == [
                restart
            ]
    assert max(counts) == len(HOSTS)


@pytest.mark.slow
def test_planned_moves_repeat_no_step() -> None:
    """Goal: K6, K8 and all other invariants. How: a rolling restart and pins, without a fault."""
    report = run_seed(RunOptions(1, None, WORLD, NO_FAULTS))
    assert report.is_green, failure_text(report)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bug", "invariant"),
    [("start-before-reports", "K6"), ("missed-timer-defers", "K8"), ("loser-fails-call", "K8")],
)
def test_a_bug_in_the_handover_is_found(bug: str, invariant: str) -> None:
    """Goal: those moves hand over running steps, and the checkers see them. How: plant the bug."""
    reports = (run_seed(RunOptions(seed, bug, WORLD, NO_FAULTS)) for seed in range(1, 9))
    assert any(finding.startswith(invariant) for one in reports for finding in one.findings)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_handovers_survive_troubles(seed: int) -> None:
    """Goal: all invariants hold. How: restarts and pins among the faults of the nemesis."""
    report = run_seed(RunOptions(seed, world=WORLD))
    assert report.is_green, failure_text(report)

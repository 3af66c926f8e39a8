"""Simulated clusters in which operators stop fan-outs."""

from __future__ import annotations

import pytest

from restate_node.sim.__main__ import failure_text
from restate_node.sim.load import CallKind, WorkloadSpec
from restate_node.sim.run import Report, RunOptions, run_seed
from restate_node.sim.scenario import Scenario
from restate_node.sim.world import WorldOptions
from tests.sim.test_sim_limits import SHORT

pytestmark = pytest.mark.slow


def run(seed: int, mutant: str | None = None) -> Report:
    world = WorldOptions(scenario=Scenario(load=WorkloadSpec((CallKind.ONCE,), has_fan_outs=True)))
    return run_seed(RunOptions(seed, mutant=mutant, budget=SHORT, world=world))


def test_stops_survive_troubles() -> None:
    """Goal: all invariants hold while fan-outs are stopped and nodes fail. How: a short run."""
    report = run(1)
    assert report.is_green, failure_text(report)


@pytest.mark.parametrize("mutant", ["stop-frees-key", "stop-frees-slot"])
def test_the_checker_finds_its_mutants(mutant: str) -> None:
    """Goal: the load reaches both kinds of reservation. How: a few seeds with a planted bug."""
    findings = (finding for seed in range(1, 10) for finding in run(seed, mutant).findings)
    assert any(finding.startswith("O3 violated") for finding in findings)


def test_a_bystander_finds_a_stop_that_holds_all_back() -> None:
    """Goal: the other client's calls meet the reservations. How: as above."""
    findings = (one for seed in range(1, 10) for one in run(seed, "stop-holds-all-back").findings)
    assert any(finding.startswith("F5 violated") for finding in findings)

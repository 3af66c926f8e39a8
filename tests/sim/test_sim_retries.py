"""Simulated clusters in which operators retry and restart failed fan-outs and sagas."""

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
    world = WorldOptions(scenario=Scenario(load=WorkloadSpec((CallKind.ONCE,), has_retries=True)))
    return run_seed(RunOptions(seed, mutant=mutant, budget=SHORT, world=world))


def test_retries_survive_troubles() -> None:
    """Goal: all invariants hold while runs are retried and nodes fail. How: a short run."""
    report = run(1)
    assert report.is_green, failure_text(report)


@pytest.mark.parametrize(
    ("mutant", "invariant"),
    [
        ("retry-forgets-kept-calls", "O4"),
        ("retry-keeps-refunds", "O5"),
        ("restarts-share-a-seed", "O5"),
        ("callee-keeps-its-seed", "O5"),
    ],
)
def test_the_checkers_find_their_mutants(mutant: str, invariant: str) -> None:
    """Goal: the load reaches each danger. How: a few seeds with a planted bug."""
    findings = (finding for seed in range(1, 10) for finding in run(seed, mutant).findings)
    assert any(finding.startswith(f"{invariant} violated") for finding in findings)

"""The simulator with writers and readers of streams."""

from __future__ import annotations

import re

import pytest

from restate_node.sim.faults.budget import FaultBudget
from restate_node.sim.mutants.streams import MUTANTS
from restate_node.sim.run import RunOptions
from restate_node.sim.simulators import run_silently

pytestmark = pytest.mark.slow
BUDGET = FaultBudget(seconds=8)


def test_readers_reach_their_ends() -> None:
    """Goal: the checker has something to judge. How: the summary of a green seed."""
    result = run_silently("streams", RunOptions(1, budget=BUDGET))
    assert not result.findings and re.search(r"[1-9][0-9]+ streams read", result.summary)


@pytest.mark.parametrize("name", MUTANTS)
def test_each_planted_bug_is_found(name: str) -> None:
    """Goal: the checker is not blind. How: seeds until it reports."""
    results = (run_silently("streams", RunOptions(n, name, budget=BUDGET)) for n in range(1, 31))
    assert any(text.startswith("P17") for result in results for text in result.findings)

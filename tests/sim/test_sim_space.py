"""Logs fill the disks of a cluster, and the planted bugs are found."""

from __future__ import annotations

import pytest

from restate_node.sim.__main__ import main
from restate_node.sim.mutants.space import MUTANTS
from restate_node.sim.space import run_seed

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [1, 2, 3, 4])
def test_full_disks_end_by_themselves(seed: int) -> None:
    """Goal: E1 to E3 hold. How: seeds with and without a backup, and a bucket that fails."""
    assert run_seed(seed).findings == ()


@pytest.mark.parametrize("mutant", MUTANTS)
def test_the_planted_bug_is_found(mutant: str) -> None:
    """Goal: the run has teeth. How: seeds until one fails."""
    assert main(["space", "--seeds", "2-12", "--mutant", mutant]) == 0

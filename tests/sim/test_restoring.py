"""Clusters are lost and restored at random times, and the planted bugs are found."""

from __future__ import annotations

import pytest

from restate_node.sim.__main__ import main
from restate_node.sim.mutants.backups import MUTANTS
from restate_node.sim.restoring.run import prove_seed, run_seed


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_a_restored_bank_has_its_money(seed: int) -> None:
    """Goal: B1 to B5 hold. How: whole runs; leaders upload in the second, and the third has
    large values.
    """
    outcome = run_seed(seed)
    assert outcome.findings == ()
    assert outcome.transfers > 10


@pytest.mark.medium
@pytest.mark.parametrize("seed", [1, *(pytest.param(n, marks=pytest.mark.slow) for n in (2, 4))])
def test_a_healthy_backup_restores(seed: int) -> None:
    """Goal: B6 and B7 hold. How: whole runs with wrong clocks and a bad bucket."""
    restores, findings = prove_seed(seed)
    assert findings == ()
    assert restores > 9


@pytest.mark.slow
def test_many_seeds_hold_and_repeat() -> None:
    """Goal: the same for more seeds, each with one trace."""
    assert main(["restoring", "--seeds", "4-40"]) == 0
    assert run_seed(4).trace_hash == run_seed(4).trace_hash


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_planted_bugs_are_found(name: str) -> None:
    """Goal: the run has teeth. How: seeds until one fails, from the one that is known to."""
    first = {"cut-loses-message": 47, "files-are-not-checked": 13}.get(name, 1)
    assert main(["restoring", "--seeds", f"{first}-{first + 100}", "--mutant", name]) == 0

"""A defective service harms only its own invocations, and the planted bugs are found."""

from __future__ import annotations

import pytest

from restate_node.sim.defects.run import run_seed
from restate_node.sim.mutants.defects import MUTANTS


@pytest.mark.slow
@pytest.mark.parametrize("seed", [2, 3])
def test_partitions_sql_and_backup_survive(seed: int) -> None:
    """Goal: X1 to X3 hold. How: a whole run, in seed 3 with malformed steps in the log."""
    outcome = run_seed(seed)
    assert outcome.findings == ()
    assert outcome.messages > 200 and outcome.rows > 300


@pytest.mark.medium
def test_a_large_command_with_a_malformed_name() -> None:
    """Goal: it fails its attempt, and is no internal error. How: a seed that sends one."""
    assert run_seed(15).findings == ()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mutant", "code"), [("commands-are-not-checked", "X1"), ("far-times-are-not-limited", "X2")]
)
def test_the_planted_bug_is_found(mutant: str, code: str) -> None:
    """Goal: the run notices a stopped partition, and a value that SQL cannot show."""
    assert any(f"{code} violated" in one for one in run_seed(2, MUTANTS[mutant].patches).findings)

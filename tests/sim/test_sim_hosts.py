"""Hosts with several members are lost, and the planted bug is found."""

from __future__ import annotations

import pytest

from restate_node.sim.__main__ import main
from restate_node.sim.hosts.run import run_seed


@pytest.mark.slow
def test_a_cluster_survives_the_loss_of_a_host() -> None:
    """Goal: W1 to W3 hold. How: a whole run."""
    outcome = run_seed(3)
    assert outcome.findings == ()
    assert outcome.members > 4 and outcome.transfers > 10


@pytest.mark.slow
def test_many_seeds_hold() -> None:
    """Goal: the same for more seeds."""
    assert main(["hosts", "--seeds", "1-20"]) == 0


@pytest.mark.slow
def test_the_planted_bug_is_found() -> None:
    """Goal: the run has teeth. How: seeds until one fails."""
    assert main(["hosts", "--seeds", "1-5", "--mutant", "members-count-as-copies"]) == 0

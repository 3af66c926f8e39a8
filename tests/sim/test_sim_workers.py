"""Workers that dial in keep their invariants under faults, and the planted bugs are found."""

from __future__ import annotations

import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from restate_node.runtime.link.connection import LinkConnection
from restate_node.sim.mutants.workers import MUTANTS
from restate_node.sim.workers.processes import ObservedClient
from restate_node.sim.workers.run import run_moves, run_seed
from restate_node.types.workers.link import CHECK_HEADER, INVOCATION_HEADER, LEASE
from tests.waiting import until


async def test_only_an_attempt_for_a_lease_needs_no_slot() -> None:
    """Goal: K1 exempts it, also after the lease is returned, and counts any other retry."""
    client = ObservedClient(None, None)
    node, link = LinkConnection(lambda *_: None), client.new_link()
    node.attach(SimpleNamespace(write=link.data_received, is_closing=bool))

    def send(method: str, path: str, invocation: str, *headers: tuple[str, str]):
        return node.open(method, path, [(INVOCATION_HEADER, invocation), *headers])

    send("POST", "/invoke/S/h", "retried").abort()
    send("GET", LEASE, "returned").abort()
    send("GET", LEASE, "leased")
    send("POST", "/invoke/S/h", "checked", (CHECK_HEADER, "1"))
    for invocation in ("new", "retried", "returned", "leased"):
        send("POST", "/invoke/S/h", invocation)
    await until(lambda: link.served)
    assert client.attempts_without_lease(link) == {"new", "retried"}


@pytest.mark.medium
@pytest.mark.parametrize("seed", [1, 2])
def test_a_move_starts_no_step_on_a_second_worker(seed: int) -> None:
    """Goal: K6. How: an operator pins the leaders to one node after another while calls begin."""
    assert run_moves(seed) == ()


@pytest.mark.medium
def test_the_moves_find_a_run_that_skips_the_fence() -> None:
    """Goal: those moves can violate K6. How: plant the bug, and run seeds until one fails."""
    bug = MUTANTS["former-run-is-new"].patches
    assert any(line.startswith("K6") for seed in range(1, 5) for line in run_moves(seed, bug))


@pytest.mark.slow
def test_a_seed_holds_and_decides_everything() -> None:
    """Goal: K1 to K6, and one trace. How: a run here, and one with other hashes of strings."""
    outcome = run_seed(1)
    assert outcome.findings == () and outcome.calls > 50 and outcome.faults > 15
    command = [sys.executable, "-m", "restate_node.sim", "workers", "--seed", "1"]
    printed = subprocess.check_output(command, env=os.environ | {"PYTHONHASHSEED": "7"}, text=True)
    assert f"trace {outcome.trace_hash[:12]}" in printed


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mutant", "code"),
    [
        ("relay-takes-no-slot", "K1"),
        ("node-ignores-ticket", "K2"),
        ("leaving-is-failing", "K3"),
        ("new-leader-ignores-leases", "K6"),
        ("former-run-is-new", "K6"),
        ("dropped-link-ends-lease", "K6"),
        ("unstored-result-is-dropped", "K6"),
        ("calls-never-overflow", "K7"),
        ("departure-is-outage", "K7"),
    ],
)
def test_the_planted_bug_is_found(mutant: str, code: str) -> None:
    """Goal: each by its own invariant. How: seeds until one fails."""
    outcomes = (run_seed(seed, MUTANTS[mutant].patches) for seed in range(1, 11))
    assert any(line.startswith(code) for outcome in outcomes for line in outcome.findings)

"""Schedules of faults: equal for equal seeds, and within their budget."""

from __future__ import annotations

from random import Random

import pytest

from restate_node.sim.faults.budget import QUIET, FaultBudget
from restate_node.sim.faults.nemesis import IMPAIRING, Fault, PowerOutage, end, plan

HOSTS = ("n1", "n2", "n3")
BUDGET = FaultBudget()


def schedule(seed: int, budget: FaultBudget = BUDGET) -> tuple[Fault, ...]:
    return plan(Random(seed), HOSTS, budget)


def away_at(faults: tuple[Fault, ...], moment: float) -> list[Fault]:
    return [f for f in faults if isinstance(f, IMPAIRING) and f.at <= moment < end(f)]


def test_equal_seeds_give_equal_schedules() -> None:
    """Goal: a seed names a schedule. How: plan twice, and with other seeds."""
    assert schedule(7) == schedule(7)
    assert len({schedule(seed) for seed in range(20)}) == 20


@pytest.mark.parametrize("impaired", [0, 1, 2])
def test_the_budget_holds_at_every_instant(impaired: int) -> None:
    """Goal: never more hosts away than allowed. How: look right after each fault begins."""
    budget = FaultBudget(impaired_hosts_max=impaired, blackouts_max=1)
    most = 0
    for seed in range(200):
        faults = schedule(seed, budget)
        for fault in faults:
            away = away_at(faults, fault.at)
            most = max(most, len(away))
            assert end(fault) <= budget.seconds
            assert not (isinstance(fault, PowerOutage) and away)
        assert sum(isinstance(fault, PowerOutage) for fault in faults) <= 1
        assert list(faults) == sorted(faults, key=lambda fault: fault.at)
    assert most == impaired


def test_all_kinds_of_faults_occur() -> None:
    """Goal: no kind is planned away by the budget. How: the kinds of 200 schedules. Failing
    disks last longer, and are planned before these. Restarts are planned after them.
    """
    kinds = {type(fault).__name__ for seed in range(200) for fault in schedule(seed)}
    assert kinds == {kind.__name__ for kind in IMPAIRING} - {"HungDisk", "SlowDisk", "Restart"} | {
        "PowerOutage",
        "LossyLink",
        "ConnectionResets",
        "BusyDisk",
    }


def test_a_quiet_budget_has_no_faults() -> None:
    """Goal: the sunny day exists. How: several seeds without faults."""
    assert all(schedule(seed, QUIET) == () for seed in range(5))


def test_faults_say_what_they_do() -> None:
    """Goal: a schedule can be read. How: every fault names its hosts."""
    for seed in range(50):
        for fault in schedule(seed):
            hosts = getattr(fault, "hosts", None) or (getattr(fault, "host", ""),)
            assert all(host in str(fault) for host in hosts)

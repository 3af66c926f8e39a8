"""Scenarios: the seed determines each one, and each can be carried out."""

from __future__ import annotations

from itertools import pairwise
from random import Random

import pytest

from restate_node.node.config.toml_dump import toml_text
from restate_node.runtime.simulated.random_streams import RandomStreams
from restate_node.sim.faults.budget import QUIET, FaultBudget
from restate_node.sim.faults.nemesis import (
    LONG_SECONDS,
    Crash,
    Fault,
    Isolation,
    PowerOutage,
    end,
    plan_all,
)
from restate_node.sim.faults.storage import (
    BitRot,
    FullDisk,
    ObjectStoreFailure,
    ReplicaCorruption,
    StoreLoss,
)
from restate_node.sim.load import WorkloadSpec
from restate_node.sim.scenario import DataLossKind, Scenario, SnapshotPolicy, choose
from restate_node.sim.world import WorldOptions, node_options
from tests.node.test_config import load

SEEDS = range(200)
HOSTS = ("n1", "n2", "n3")


def schedules(scenario: Scenario) -> list[tuple[Fault, ...]]:
    return [plan_all(RandomStreams(seed), HOSTS, FaultBudget(), scenario) for seed in SEEDS]


def test_a_seed_has_one_scenario_and_seeds_have_all() -> None:
    """Goal: replay, and no kind of run that never comes up. How: 200 seeds, twice."""
    chosen = [choose(Random(seed)) for seed in SEEDS]
    assert chosen == [choose(Random(seed)) for seed in SEEDS]
    assert {scenario.losses for scenario in chosen} == set(DataLossKind)
    assert {scenario.has_operator for scenario in chosen} == {True, False}
    assert {scenario.snapshots is None for scenario in chosen} == {True, False}
    assert any(scenario.grows and scenario.snapshots is None for scenario in chosen)
    assert any(scenario.quiet_seconds for scenario in chosen)
    beyond = [scenario for scenario in chosen if scenario.losses is DataLossKind.BEYOND]
    assert 1 <= len(beyond) <= 30 and not any(scenario.has_operator for scenario in beyond)


@pytest.mark.slow
def test_every_scenario_is_a_valid_configuration() -> None:
    """Goal: nodes start. How: the options' own rules."""
    for seed in SEEDS:
        world = WorldOptions(HOSTS, scenario=choose(Random(seed)))
        assert load(toml_text(node_options("n1", world))).options.node_name == "n1"


@pytest.mark.parametrize("losses", DataLossKind)
def test_losses_stay_within_what_the_scenario_says(losses: DataLossKind) -> None:
    """Goal: a failure is the system's. How: count the hosts that lose what they had stored."""
    for schedule in schedules(Scenario(losses=losses)):
        lost = {fault.host for fault in schedule if isinstance(fault, StoreLoss)}
        rotten = {fault.host for fault in schedule if isinstance(fault, BitRot)}
        damaged = {fault.host for fault in schedule if isinstance(fault, ReplicaCorruption)}
        expected = {
            DataLossKind.ROT: (0, 1),
            DataLossKind.STORE: (1, 0),
            DataLossKind.BEYOND: (2, 0),
        }
        expected[DataLossKind.HOST] = (1, 0)
        assert (len(lost), len(rotten)) == expected.get(losses, (0, 0))
        assert len(damaged) == (losses is DataLossKind.REPLICA)


def test_object_troubles_need_a_repository_and_do_not_overlap() -> None:
    """Goal: one kind of trouble at a time. How: ends against begins."""
    assert not any(
        isinstance(fault, ObjectStoreFailure) for plan in schedules(Scenario()) for fault in plan
    )
    kinds: set[object] = set()
    for schedule in schedules(Scenario(snapshots=SnapshotPolicy(every_records=3))):
        troubles = [fault for fault in schedule if isinstance(fault, ObjectStoreFailure)]
        kinds |= {trouble.kind for trouble in troubles}
        for former, latter in pairwise(troubles):
            assert end(former) <= latter.at
    assert len(kinds) == 6


def test_disks_fill_up_in_some_schedule_and_nothing_breaks_in_a_quiet_one() -> None:
    """Goal: some schedule fills a disk, and a quiet one has no faults. How: search the plans."""
    assert any(isinstance(fault, FullDisk) for plan in schedules(Scenario()) for fault in plan)
    scenario = Scenario(snapshots=SnapshotPolicy(), losses=DataLossKind.STORE)
    assert plan_all(RandomStreams(1), HOSTS, QUIET, scenario) == ()


def test_one_kind_of_fault_does_not_move_the_others() -> None:
    """Goal: a seed can be narrowed down. How: the schedule with and without losses."""
    with_rot, without = (
        plan_all(RandomStreams(5), HOSTS, FaultBudget(), Scenario(losses=losses))
        for losses in (DataLossKind.ROT, DataLossKind.NONE)
    )
    assert [fault for fault in with_rot if not isinstance(fault, BitRot)] == list(without)


def test_some_hosts_are_cut_off_for_longer_than_news_take() -> None:
    """Goal: a status that ignores silence can be caught, within the budget. How: search for long
    cuts, check which other hosts are down, and inspect runs in which a store is lost.
    """
    shortest, longest = LONG_SECONDS
    found = 0
    for schedule in schedules(Scenario()):
        for cut in (f for f in schedule if isinstance(f, Isolation) and f.seconds >= shortest):
            found += 1
            assert cut.seconds <= longest and end(cut) <= FaultBudget().seconds
            crashes = [f for f in schedule if isinstance(f, Crash | PowerOutage)]
            assert not any(cut.at <= crash.at < end(cut) for crash in crashes)
    assert 5 <= found <= 40
    assert not any(
        isinstance(fault, Isolation) and fault.seconds >= shortest
        for schedule in schedules(Scenario(losses=DataLossKind.STORE))
        for fault in schedule
    )


def test_the_patches_of_a_load_find_their_constants() -> None:
    """Goal: a moved constant fails here, and not in some seeds. How: a load with all patches."""
    load = WorkloadSpec((), limits_seed=1, slots_max=2, has_large_values=True)
    assert [patch.name for patch in load.patches() if not hasattr(patch.owner, patch.name)] == []

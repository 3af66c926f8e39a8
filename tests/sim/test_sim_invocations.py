"""Simulated clusters that run invocations: that they do, that all of it ends, and what clients and
services are like."""

from __future__ import annotations

import random

import pytest

from restate_node.runtime.simulated.random_streams import RandomStreams
from restate_node.runtime.simulated.services import SimServiceOptions
from restate_node.sim.__main__ import failure_text
from restate_node.sim.faults.budget import FaultBudget
from restate_node.sim.load import CallKind, WorkloadSpec, choose_load
from restate_node.sim.run import RunOptions, run_seed
from restate_node.sim.scenario import Scenario
from restate_node.sim.workloads.call_planner import CallPlanner
from restate_node.sim.workloads.call_tracker import CallTracker, PlannedCall
from restate_node.sim.workloads.fake_sdk import VERSIONS
from restate_node.sim.workloads.registration import schema
from restate_node.sim.world import WorldOptions

ALL = tuple(CallKind)
SHORT = FaultBudget(seconds=4.0, faults_min=2, faults_max=4, down_seconds_max=2.0)
CALM = FaultBudget(2.0, 0, 0, down_seconds_max=1.0)
ROUGH = SimServiceOptions(
    window_bytes=128,
    unsent_bytes_low=64,
    refuse_probability=0.1,
    refuse_stream_probability=0.1,
    cut_probability=0.1,
)


def world(load: WorkloadSpec) -> WorldOptions:
    return WorldOptions(scenario=Scenario(load=load))


@pytest.mark.slow
def test_all_kinds_of_invocations_end_on_a_calm_day() -> None:
    """Goal: without faults all is answered, and nothing complains. How: all kinds at once."""
    report = run_seed(
        RunOptions(1, budget=CALM, world=world(WorkloadSpec(ALL, pause_seconds=0.08)))
    )
    assert report.is_green, failure_text(report)
    assert report.answered > 30


@pytest.mark.medium
@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_invocations_survive_troubles(seed: int) -> None:
    """Goal: all invariants hold while nodes and services come and go. How: a short run."""
    load = WorkloadSpec(ALL, pause_seconds=0.08, services=ROUGH, outages_max=2)
    report = run_seed(RunOptions(seed, budget=SHORT, world=world(load)))
    assert report.is_green, failure_text(report)
    assert report.answered > 20


@pytest.mark.slow
@pytest.mark.parametrize("versions", [(5, 6), (6, 5), (7, 7)])
def test_all_versions_of_the_service_protocol_work(versions: tuple[int, int]) -> None:
    """Goal: each version, negotiated by deployment, with lazy state. How: a short calm run."""
    kinds = (CallKind.PROGRAM, CallKind.COUNTER, CallKind.WORKFLOW)
    load = WorkloadSpec(kinds, pause_seconds=0.15, under_way_max=4, versions=versions, is_lazy=True)
    report = run_seed(RunOptions(1, budget=CALM, world=world(load)))
    assert report.is_green, failure_text(report)
    assert report.answered > 10


@pytest.mark.slow
@pytest.mark.parametrize("is_lazy", [False, True])
def test_large_values_survive_troubles(is_lazy: bool) -> None:
    """Goal: all invariants hold when values travel in pieces. How: nearly all count as large."""
    load = WorkloadSpec(
        ALL, 0.08, services=ROUGH, outages_max=2, is_lazy=is_lazy, has_large_values=True
    )
    report = run_seed(RunOptions(3, budget=SHORT, world=world(load)))
    assert report.is_green, failure_text(report)
    assert report.answered > 10


@pytest.mark.slow
def test_operators_may_do_anything_to_invocations() -> None:
    """Goal: cancel, kill, pause, resume and purge have lasting effect, and all other invocations
    end. Ended invocations are restarted. How: operators act at every turn of every client.
    """
    load = WorkloadSpec(ALL, pause_seconds=0.1, meddling_probability=0.7, outages_max=1)
    report = run_seed(RunOptions(1, budget=SHORT, world=world(load)))
    assert report.is_green, failure_text(report)
    assert report.answered > 20


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 5))
def test_batches_over_chains_survive_troubles(seed: int) -> None:
    """Goal: no effect twice, and each compensation runs. How: batches under faults."""
    load = WorkloadSpec((CallKind.ONCE,), pause_seconds=0.4, services=ROUGH, has_batches=True)
    report = run_seed(RunOptions(seed, budget=SHORT, world=world(load)))
    assert report.is_green, failure_text(report)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ALL)
@pytest.mark.parametrize("seed", range(300, 306))
def test_one_kind_alone(seed: int, kind: CallKind) -> None:
    """Goal: no kind hides the mistakes of another. How: one kind, many calls."""
    load = WorkloadSpec((kind,), pause_seconds=0.05, services=ROUGH, outages_max=2)
    report = run_seed(RunOptions(seed, world=world(load)))
    assert report.is_green, failure_text(report)


def test_loads_differ() -> None:
    """Goal: each kind comes up, and runs without invocations, too. How: many choices."""
    loads = [choose_load(RandomStreams(seed).stream("load")) for seed in range(1, 60)]
    assert None in loads
    some = [load for load in loads if load is not None]
    assert {kind for load in some for kind in load.kinds} == set(ALL)
    assert {version for load in some for version in load.versions} == set(VERSIONS)
    assert {load.is_lazy for load in some} == {True, False}
    assert {load.meddling_probability > 0 for load in some} == {True, False}


def test_all_that_is_wished_is_registered() -> None:
    """Goal: all handlers that clients call are registered. How: many wishes of each kind."""
    tracker = CallTracker()
    registered = schema(WorkloadSpec(ALL))
    for kind in ALL:
        planned_calls = CallPlanner(WorkloadSpec((kind,)), tracker, random.Random(7), "n1#1")
        made = [planned for _ in range(50) if (planned := planned_calls.next()) is not None]
        assert len(made) == 50
        assert all(registered.handler(planned.service, planned.handler) for planned in made)
    assert tracker.workflows and tracker.counters
    assert {planned.handler for planned in tracker.planned_calls} == {"confirm"}


def test_single_results_are_named_by_what_makes_them_single() -> None:
    """Goal: two calls that mean one invocation are compared. How: wishes of both kinds."""
    made: list[PlannedCall] = []
    for kind in (CallKind.WORKFLOW, CallKind.ONCE):
        planned_calls = CallPlanner(
            WorkloadSpec((kind,), keys_max=1), CallTracker(), random.Random(7), "n1#1"
        )
        made += [planned for _ in range(40) if (planned := planned_calls.next()) is not None]
    singles = [
        (planned.single, planned.key, planned.idempotency_key) for planned in made if planned.single
    ]
    assert len(set(singles)) < len(singles)
    assert len({single for single, _, _ in singles}) == len(set(singles))


@pytest.mark.slow
@pytest.mark.parametrize("mutant", [None, "schedule-resumes-at-last-run"])
def test_schedules_survive_troubles(mutant: str | None) -> None:
    """Goal: each moment runs once, and the checker sees the runs. How: also with a bug."""
    scenario = Scenario(
        load=WorkloadSpec((CallKind.COUNTER,), pause_seconds=0.4), has_schedules=True
    )
    budget = FaultBudget(seconds=10.0, faults_min=1, faults_max=2, down_seconds_max=2.0)
    report = run_seed(RunOptions(1, mutant, WorldOptions(scenario=scenario), budget))
    violated = {finding.split()[0] for finding in report.findings}
    assert violated == ({"T1"} if mutant else set()), failure_text(report)

"""Planted bugs: each is found, and the product is as before afterwards."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from inspect import getclosurevars, signature

import pytest

from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.patching import Patch, patched
from restate_node.sim.__main__ import failure_text
from restate_node.sim.faults.budget import FaultBudget
from restate_node.sim.faults.nemesis import Crash, Direction, Isolation, Pause
from restate_node.sim.faults.storage import (
    FullDisk,
    HostLoss,
    ObjectFault,
    ObjectStoreFailure,
    ReplicaCorruption,
    Rollback,
    StoreLoss,
)
from restate_node.sim.load import CallKind, WorkloadSpec
from restate_node.sim.mutants.catalog import MUTANTS
from restate_node.sim.mutants.killing_seeds import FIRST_SEEDS, RARE, SEEDS_MAX, TELLING, find_seed
from restate_node.sim.run import Report, RunOptions, run_seed
from restate_node.sim.scenario import (
    MANY_PARTITIONS,
    DataLossKind,
    PollIntervals,
    Scenario,
    SnapshotPolicy,
)
from restate_node.sim.simulators import SIMULATORS
from restate_node.sim.world import WorldOptions
from restate_node.types.options.choices import DurabilityMode


@dataclass
class Speaker:
    def say(self) -> str:
        return "plain"


def louder(inner: Callable[[Speaker], str]) -> Callable[[Speaker], str]:
    return lambda speaker: inner(speaker) + "!"


def test_substitutes_wrap_and_are_taken_away() -> None:
    """Goal: nothing of a mutant stays. How: two substitutes on one function, and an error."""
    original = Speaker.say
    patch = Patch(Speaker, "say", louder)
    with pytest.raises(RuntimeError), patched([patch, patch]):
        assert Speaker().say() == "plain!!"
        raise RuntimeError
    assert Speaker.say is original


@pytest.mark.parametrize("name", MUTANTS)
def test_mutants_fit_into_the_product(name: str) -> None:
    """Goal: a renamed function is noticed. How: put each mutant in place."""
    mutant = MUTANTS[name]
    assert mutant.mistake
    for patch in mutant.patches:
        before = getattr(patch.owner, patch.name)
        with patched([patch]):
            assert getattr(patch.owner, patch.name) is not before
        assert getattr(patch.owner, patch.name) is before


@pytest.mark.parametrize(
    ("simulator", "name"), [(one, name) for one in SIMULATORS for name in SIMULATORS[one].mutants()]
)
def test_mutants_take_the_arguments_of_the_product(simulator: str, name: str) -> None:
    """Goal: a mutant does not count as found because it raises a TypeError. How: bind the
    parameters of the original function to it.
    """
    for patch in SIMULATORS[simulator].mutants()[name].patches:
        captured = getclosurevars(patch.make).nonlocals
        if "value" not in captured:
            original = getattr(patch.owner, patch.name)
            parameters = signature(original).parameters.values()
            keywords = {one.name: None for one in parameters if one.kind is one.KEYWORD_ONLY}
            positional = [one for one in parameters if one.name not in keywords]
            signature(captured["substitute"]).bind(original, *positional, **keywords)


def first_failure(name: str) -> Report:
    first = FIRST_SEEDS.get(name, 1)
    for seed in range(first, first + SEEDS_MAX):
        report = run_seed(RunOptions(seed, mutant=name))
        if not report.is_green:
            return report
    raise AssertionError(f"{name} was not found within {SEEDS_MAX} seeds")


@pytest.mark.slow
def test_a_planted_bug_is_found_and_reported() -> None:
    """Goal: the simulator has teeth, and its report helps. How: seeds until one fails."""
    name = "skip-epoch-check"
    report = first_failure(name)
    text = failure_text(report, name)
    assert f"--seed {report.seed} --mutant {name} --verbose" in text
    assert any("violated" in finding for finding in report.findings)
    assert all(str(fault) in text for fault in report.faults)
    assert text.endswith(report.findings[-1])


EAGER_SNAPSHOTS = Scenario(
    SnapshotPolicy(every_ms=500), DurabilityMode.SNAPSHOT_ONLY, pace=PollIntervals(0.5, 0.2, 1, 0.4)
)
BUSY = WorkloadSpec((CallKind.PROGRAM, CallKind.COUNTER), pause_seconds=0.06, under_way_max=12)
HOSTS = ("n1", "n2", "n3")


def each_cut_off(direction: Direction) -> tuple[Isolation, ...]:
    return tuple(Isolation(1 + 3 * n, host, direction, None, 2.5) for n, host in enumerate(HOSTS))


OPERATED = WorldOptions(scenario=Scenario(has_operator=True)), FaultBudget(seconds=8), ()
MEDDLED = (
    WorldOptions(scenario=Scenario(load=replace(BUSY, meddling_probability=0.4))),
    FaultBudget(seconds=6),
    (),
)
MOVING = (
    WorldOptions(scenario=Scenario(load=WorkloadSpec((CallKind.ONCE,), 0.2, has_moves=True))),
    FaultBudget(seconds=10),
    (),
)
BATCHED = (
    WorldOptions(scenario=Scenario(load=WorkloadSpec((CallKind.ONCE,), 0.4, has_batches=True))),
    FaultBudget(seconds=5),
    (),
)
REBOOTED = (
    WorldOptions(partitions=3, scenario=replace(EAGER_SNAPSHOTS, replacement_delay_ms=None)),
    FaultBudget(seconds=5),
    (),
)
OCCASIONS = {
    "replaced-after-seconds": REBOOTED,
    "trim-forgets-replica": REBOOTED,
    "restart-takes-callees": BATCHED,
    "cancel-forgets-callers": BATCHED,
    "move-ignores-growth": MOVING,
    "move-wakes": MOVING,
    "read-only-in-nodesets": OPERATED,
    "drained-worker-is-eligible": OPERATED,
    "restart-is-only-said": MEDDLED,
    "cancel-wakes-nobody": MEDDLED,
    "future-is-false": (
        WorldOptions(partitions=1, scenario=Scenario(quiet_seconds=3)),
        FaultBudget(seconds=1, down_seconds_max=1),
        (),
    ),
    "data-loss-node-authoritative": (
        WorldOptions(partitions=1, scenario=Scenario(losses=DataLossKind.STORE)),
        FaultBudget(seconds=14),
        (
            Isolation(1, "n3", Direction.BOTH, None, 3.0),
            StoreLoss(3.9, "n2", 0.3),
            Crash(3.9, "n1", CrashKind.KILLED, 9.0),
        ),
    ),
    "effect-applied-twice": (
        WorldOptions(scenario=Scenario(load=BUSY)),
        FaultBudget(seconds=10),
        each_cut_off(Direction.IN),
    ),
    "lost-outbox-message": (
        WorldOptions(
            partitions=5, scenario=Scenario(load=replace(BUSY, kinds=(CallKind.PROGRAM,)))
        ),
        FaultBudget(seconds=6),
        (Isolation(3, "n1", Direction.BOTH, None, 3.0), Crash(3.8, "n2", CrashKind.KILLED, 1.0)),
    ),
    "one-slot-too-many": (
        WorldOptions(scenario=Scenario(load=replace(BUSY, limits_seed=1))),
        FaultBudget(seconds=5),
        (),
    ),
    "update-forgets-waiting-run": (
        WorldOptions(
            scenario=Scenario(load=WorkloadSpec((CallKind.ONCE,), 0.4), has_schedules=True)
        ),
        FaultBudget(seconds=10),
        each_cut_off(Direction.BOTH),
    ),
    "raft-commits-alone": (
        WorldOptions(partitions=1),
        FaultBudget(seconds=10),
        each_cut_off(Direction.BOTH),
    ),
    "silence-is-health": (
        WorldOptions(partitions=3),
        FaultBudget(seconds=12),
        (Crash(2, "n2", CrashKind.KILLED, 9.0), Crash(2, "n3", CrashKind.KILLED, 9.0)),
    ),
    "latest-without-condition": (
        WorldOptions(partitions=5, scenario=EAGER_SNAPSHOTS),
        FaultBudget(seconds=14),
        (
            # So that a pause likely begins between the read and the write of latest.json.
            ObjectStoreFailure(0.5, ObjectFault.SLOW, 1.0, 13),
            *(Pause(1 + 4.2 * n, host, 4.0) for n, host in enumerate(HOSTS)),
        ),
    ),
    "hasty-controller": (
        WorldOptions(("n1",), 1, 2, Scenario(durability=DurabilityMode.NONE)),
        FaultBudget(seconds=7),
        (FullDisk(2, "n1", 0, 4.0),),
    ),
    "read-without-round": (
        WorldOptions(partitions=1),
        FaultBudget(seconds=8),
        (Pause(2, "n1", 5.0), Isolation(2, "n1", Direction.IN, None, 5.9)),
    ),
    "leaders-pile-up": (
        WorldOptions(partitions=MANY_PARTITIONS, scenario=Scenario(quiet_seconds=42)),
        FaultBudget(seconds=7),
        (Crash(1, "n2", CrashKind.KILLED, 5.0),),
    ),
    "older-copy-serves": (
        WorldOptions(scenario=Scenario(losses=DataLossKind.STORE)),
        FaultBudget(seconds=12),
        (Rollback(2, "n1", 3.0, is_whole=True),),
    ),
    "lowering-is-ignored": (
        WorldOptions(partitions=1, scenario=Scenario(losses=DataLossKind.HOST, has_operator=True)),
        FaultBudget(seconds=6),
        (HostLoss(4, "n2", 0),),
    ),
    "import-short-file": (
        WorldOptions(partitions=3, scenario=replace(EAGER_SNAPSHOTS, losses=DataLossKind.REPLICA)),
        FaultBudget(seconds=10),
        (
            ObjectStoreFailure(2, ObjectFault.SHORT, 0.6, 8),
            *(ReplicaCorruption(3, "n2", partition) for partition in range(3)),
        ),
    ),
}
"""Clusters and faults for the bugs that few random schedules reveal."""
CHECKERS = {
    "replaced-after-seconds": "C9",
    "trim-forgets-replica": "C9",
    "restart-takes-callees": "O1",
    "cancel-forgets-callers": "O2",
    "read-only-in-nodesets": "C1",
    "drained-worker-is-eligible": "C3",
    "silence-is-health": "H1",
    "one-slot-too-many": "F1",
    "move-ignores-growth": "R1",
    "move-wakes": "R1",
    "update-forgets-waiting-run": "T1",
}
"""For some of them, the checker that must report it."""


@pytest.mark.slow
@pytest.mark.parametrize("name", OCCASIONS)
def test_rare_bugs_are_found_with_their_faults(name: str, monkeypatch) -> None:
    """Goal: they do not depend on a lucky seed. How: a fixed schedule, with and without them."""
    world, budget, faults = OCCASIONS[name]
    monkeypatch.setattr("restate_node.sim.run.plan_all", lambda *_: faults)
    reports = (run_seed(RunOptions(seed, name, world, budget)) for seed in range(1, 31))
    code = CHECKERS.get(name, "")
    failed = next(one for one in reports if any(text.startswith(code) for text in one.findings))
    assert run_seed(RunOptions(failed.seed, None, world, budget)).is_green


def test_each_rare_bug_has_an_occasion() -> None:
    """Goal: no mutant is left out of both searches. How: compare the tables."""
    assert sorted(RARE) == sorted(OCCASIONS)
    assert MUTANTS.keys() >= {*RARE, *TELLING, *FIRST_SEEDS}


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in MUTANTS if name not in RARE])
def test_every_planted_bug_is_found(name: str) -> None:
    """Goal: no checker is blind. How: seeds until one fails, for each other mutant."""
    assert find_seed("cluster", name) is not None

"""A few seeds of the whole system: clusters of real nodes, faults, and every invariant."""

from __future__ import annotations

import time
from multiprocessing import active_children

import pytest

from restate_node.sim.__main__ import _side_by_side, failure_text, main
from restate_node.sim.faults.budget import FaultBudget
from restate_node.sim.run import RunOptions, run_seed
from restate_node.sim.simulators import SIMULATORS, SeedResult, Simulator

SHORT = FaultBudget(seconds=5.0, faults_min=2, faults_max=4, down_seconds_max=2.0)


@pytest.mark.medium
@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(n, marks=pytest.mark.slow) for n in range(2, 7))]
)
def test_short_troubles(seed: int) -> None:
    """Goal: all invariants hold. How: a few seconds of faults, per seed other ones."""
    report = run_seed(RunOptions(seed, budget=SHORT))
    assert report.is_green, failure_text(report)
    assert report.acknowledged > 100 and report.patched > 5 and report.swapped > 2


@pytest.mark.slow
def test_a_sunny_day() -> None:
    """Goal: without faults nothing may complain, not even in passing. How: no faults."""
    report = run_seed(RunOptions(1, budget=FaultBudget(3.0, 0, 0, down_seconds_max=1.0)))
    assert report.is_green, failure_text(report)
    assert report.faults == ()


@pytest.mark.slow
@pytest.mark.parametrize("seed", (7, 30, 31, 70, 77, *range(100, 120)))
def test_long_troubles(seed: int) -> None:
    """Goal: all invariants hold. How: schedules as the command makes them."""
    report = run_seed(RunOptions(seed))
    assert report.is_green, failure_text(report)


def test_the_command_lists_mutants(capsys: pytest.CaptureFixture[str]) -> None:
    """Goal: a newcomer finds what can be planted. How: ask."""
    assert main(["--list-mutants"]) == 0
    assert "ack-before-fsync" in capsys.readouterr().out


@pytest.mark.slow
def test_the_command_tells_the_story(capsys: pytest.CaptureFixture[str]) -> None:
    """Goal: --verbose is one line per event with a legend. How: a very short quiet run."""
    assert main(["--seed", "3", "--quiet", "--until", "1", "--verbose"]) == 0
    out = capsys.readouterr().out
    assert "seconds  who       what       details" in out
    assert "n1#1      ready" in out and "seed 3      ok" in out


def test_the_command_ends_with_the_violation(
    monkeypatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Goal: the last line shows what a mutant has violated. How: its second seed fails."""

    def run(options: RunOptions, _: object) -> SeedResult:
        return SeedResult(options.seed, "", ("V5 violated",) if options.seed == 2 else ())

    monkeypatch.setitem(SIMULATORS, "cluster", Simulator(run, "catalog"))
    assert main(["--seeds", "1-50", "--processes", "1", "--mutant", "no-detour"]) == 0
    assert capsys.readouterr().out.endswith("with seed 2, after 2 seeds\n  V5 violated\n")


@pytest.mark.medium
def test_no_run_outlasts_the_search() -> None:
    """Goal: the command ends when it has found a mutant. How: all later jobs take an hour."""
    before = set(active_children())
    for _ in _side_by_side(time.sleep, [0, *[3600] * 20], 2):
        break
    assert set(active_children()) <= before


def test_the_command_refuses_nonsense() -> None:
    """Goal: the command reports a wrong range. How: texts that are not ranges."""
    for text in ("5-1", "x", "1-x"):
        with pytest.raises(SystemExit):
            main(["--seeds", text])


def test_the_command_refuses_flags_of_another_simulator(capsys: pytest.CaptureFixture[str]) -> None:
    """Goal: no flag is ignored. How: a mutant and a flag that only `cluster` has."""
    for flags in (["--mutant", "ack-before-fsync"], ["--quiet"]):
        with pytest.raises(SystemExit):
            main(["hosts", *flags])
        assert flags[-1] in capsys.readouterr().err.splitlines()[-1]
    assert main(["all", "--list-mutants"]) == 0
    assert "cut-loses-message" in capsys.readouterr().out


def test_the_command_finds_mutants(monkeypatch, capsys: pytest.CaptureFixture[str]) -> None:
    """Goal: it prints the first seed at which the right checker reports, or fails. How: a
    simulator whose findings depend on the seed alone.
    """

    def run(options: RunOptions, _: object) -> SeedResult:
        findings = {3: ("L2 violated",), 5: ("V5 violated",)}.get(options.seed, ())
        return SeedResult(options.seed, "", findings)

    monkeypatch.setitem(SIMULATORS, "cluster", Simulator(run, "catalog"))
    assert main(["--find-mutants", "--mutant", "no-detour"]) == 0
    assert '"no-detour": 5,' in capsys.readouterr().out
    assert main(["--find-mutants", "--processes", "1", "--seeds", "1-4"]) == 1
    printed = capsys.readouterr().out
    assert '"timer-early": 3,' in printed and "no-detour: NOT FOUND" in printed

"""Planted bugs: each is found, and the product is as before afterwards."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from inspect import getclosurevars, signature

import pytest

from restate_node.runtime.simulated.substitution import Substitution, substituted
from restate_node.sim.__main__ import failure_text
from restate_node.sim.mutants.catalog import MUTANTS
from restate_node.sim.run import Report, RunOptions, run_seed

SEEDS_MAX = 200


@dataclass
class Speaker:
    def say(self) -> str:
        return "plain"


def louder(inner: Callable[[Speaker], str]) -> Callable[[Speaker], str]:
    return lambda speaker: inner(speaker) + "!"


def test_substitutes_wrap_and_are_taken_away() -> None:
    """Goal: nothing of a mutant stays. Method: two substitutes on one function, and an error."""
    original = Speaker.say
    substitution = Substitution(Speaker, "say", louder)
    with pytest.raises(RuntimeError), substituted([substitution, substitution]):
        assert Speaker().say() == "plain!!"
        raise RuntimeError
    assert Speaker.say is original


@pytest.mark.parametrize("name", MUTANTS)
def test_mutants_fit_into_the_product(name: str) -> None:
    """Goal: a renamed function is noticed. Method: put each mutant in place."""
    mutant = MUTANTS[name]
    assert mutant.mistake
    for substitution in mutant.substitutions:
        before = getattr(substitution.owner, substitution.name)
        with substituted([substitution]):
            assert getattr(substitution.owner, substitution.name) is not before
        assert getattr(substitution.owner, substitution.name) is before


@pytest.mark.parametrize("name", MUTANTS)
def test_mutants_take_the_arguments_of_the_product(name: str) -> None:
    """Goal: a mutant does not count as found because it raises a TypeError. Method: bind the
    parameters of the original function to it.
    """
    for substitution in MUTANTS[name].substitutions:
        captured = getclosurevars(substitution.make).nonlocals
        if "value" not in captured:
            original = getattr(substitution.owner, substitution.name)
            signature(captured["substitute"]).bind(original, *signature(original).parameters)


def first_failure(name: str) -> Report:
    for seed in range(1, SEEDS_MAX + 1):
        report = run_seed(RunOptions(seed, mutant=name))
        if not report.is_green:
            return report
    raise AssertionError(f"{name} was not found within {SEEDS_MAX} seeds")


def test_a_planted_bug_is_found_and_told() -> None:
    """Goal: the simulator has teeth, and its report helps. Method: seeds until one fails."""
    name = "skip-epoch-check"
    report = first_failure(name)
    text = failure_text(report, name)
    assert f"--seed {report.seed} --mutant {name} --verbose" in text
    assert any("violated" in finding for finding in report.findings)
    assert all(str(fault) in text for fault in report.faults)


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_every_planted_bug_is_found(name: str) -> None:
    """Goal: no checker is blind. Method: seeds until one fails, for each mutant."""
    assert first_failure(name).findings


TELLING = {
    "silence-is-health": ("H1", 14),
    "read-only-in-nodesets": ("C1", 4),
    "leaders-swing": ("C2", 10),
    "drained-worker-is-eligible": ("C3", 2),
    "leaders-uncounted": ("C4", 43),
    "late-report-counts": ("P11", 13),
    "attach-loses-outcome": ("P12", 4),
    "pause-is-only-said": ("P13", 7),
    "start-before-durable": ("P14", 4),
    "one-slot-too-many": ("F1", 22),
    "tokens-pile-up": ("F2", 22),
    "last-come-first-served": ("F3", 4),
    "schedule-continues-from-now": ("T1", 14),
}
"""The checker that reports it, and a seed at which to begin: not every run has an occasion."""


@pytest.mark.slow
@pytest.mark.parametrize("name", TELLING)
def test_checkers_find_what_they_are_for(name: str) -> None:
    """Goal: a checker has teeth of its own, whichever others tell, too. Method: seeds until it
    does.
    """
    checker, first = TELLING[name]
    for seed in range(first, first + SEEDS_MAX):
        report = run_seed(RunOptions(seed, mutant=name))
        if any(finding.startswith(f"{checker} violated") for finding in report.findings):
            return
    raise AssertionError(f"{checker} does not find {name}")

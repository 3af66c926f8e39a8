"""A checker: one invariant in words, and a function that finds its violations in a history.

A checker reads only events. It uses no class of the product, so that a misunderstanding cannot be
in both.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import islice

from restate_node.sim.history.events import History

VIOLATIONS_SHOWN_MAX = 5


@dataclass(frozen=True, slots=True)
class Checker:
    """An invariant, and the search for its violations. Each violation is one sentence with the
    evidence.
    """

    name: str
    invariant: str
    find: Callable[[History], Iterable[str]]


@dataclass(frozen=True, slots=True)
class Violation:
    """A violated invariant, with the evidence."""

    name: str
    invariant: str
    evidence: str

    def __str__(self) -> str:
        return f"{self.name} violated: {self.invariant}\n    {self.evidence}"


def violations(checkers: Iterable[Checker], history: History) -> list[Violation]:
    """Run all checkers on the history, and return the first few violations of each."""
    found: list[Violation] = []
    for checker in checkers:
        shown = islice(checker.find(history), VIOLATIONS_SHOWN_MAX)
        found.extend(Violation(checker.name, checker.invariant, text) for text in shown)
    return found

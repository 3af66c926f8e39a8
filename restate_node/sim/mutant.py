"""Deliberate bugs that the checkers must find. The modules in `mutants` define them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from restate_node.runtime.simulated.patching import Patch, around


@dataclass(frozen=True, slots=True)
class Mutant:
    """A bug, with a description that names the invariants it should violate."""

    name: str
    mistake: str
    patches: tuple[Patch, ...]


def mutant(owner: object, name: str, *also: Patch) -> Callable[[Callable[..., object]], Mutant]:
    """Declare a function as a bug that runs `around` an attribute of `owner`. The function's name
    is the mutant's, with hyphens, and its docstring describes the mistake.
    """

    def declare(bug: Callable[..., object]) -> Mutant:
        mistake = " ".join(str(bug.__doc__).split())
        return Mutant(bug.__name__.replace("_", "-"), mistake, (around(owner, name, bug), *also))

    return declare

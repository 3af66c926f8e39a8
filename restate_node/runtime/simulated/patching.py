"""Replaces functions of the product during a run: by functions that also record events
(`sim.probes.cluster`), or by functions with a bug (`sim.mutants`).

So the product needs no hooks and no branches for tests. Each replaced function is named in one
place, and all are restored after the run, also after an exception.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

Original = Callable[..., Any]
"""The function that a substitute replaces."""


@dataclass(frozen=True, slots=True)
class Patch:
    """A monkey patch of the attribute `name` of `owner`.

    `make` maps the original to its replacement.
    """

    owner: Any
    name: str
    make: Callable[[Any], Any]


def replaced(owner: Any, name: str, value: object) -> Patch:
    """Create a patch that replaces the attribute with `value`."""
    return Patch(owner, name, lambda _: value)


def around(owner: Any, name: str, substitute: Callable[..., Any]) -> Patch:
    """Create a patch that wraps a function: `substitute` gets the original, then the arguments."""

    def make(original: Original) -> Original:
        def call(*arguments: object, **named: object) -> Any:
            return substitute(original, *arguments, **named)

        return call

    return Patch(owner, name, make)


@contextmanager
def patched(patches: Iterable[Patch]) -> Generator[None]:
    """Apply the patches within the block. Later patches wrap earlier ones."""
    former: list[tuple[Any, str, Any]] = []
    try:
        for patch in patches:
            present = getattr(patch.owner, patch.name)
            former.append((patch.owner, patch.name, present))
            setattr(patch.owner, patch.name, patch.make(present))
        yield
    finally:
        for owner, name, present in reversed(former):
            setattr(owner, name, present)

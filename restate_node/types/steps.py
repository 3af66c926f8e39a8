"""Long computations in steps, as generators. The computation stays pure, and its caller decides
whether other tasks run between the steps (`runtime.steps`).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import Final, TypeAlias, TypeVar

Item = TypeVar("Item")
Result = TypeVar("Result")

Steps: TypeAlias = Generator[None, None, Result]
"""Yields between its steps, and returns the result."""

ITEMS_PER_STEP: Final = 64
BYTES_PER_STEP: Final = 256 * 1024


def mapped(function: Callable[[Item], Result], items: Iterable[Item]) -> Steps[list[Result]]:
    """Apply a function to each item. A few items take only one step."""
    results: list[Result] = []
    for item in items:
        results.append(function(item))
        if len(results) % ITEMS_PER_STEP == 0:
            yield
    return results


def pause_if_large(data: bytes) -> Steps[None]:
    """End the step if a pass over the data is enough work for one step."""
    if len(data) > BYTES_PER_STEP:
        yield


def at_once(steps: Steps[Result]) -> Result:
    """Run all steps without a pause."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return end.value

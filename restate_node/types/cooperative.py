"""Long computations in steps, as generators. The computation stays pure, and its caller decides
whether other tasks run between the steps (`runtime.cooperative`).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import Final, TypeAlias, TypeVar

Item = TypeVar("Item")
Result = TypeVar("Result")

Steps: TypeAlias = Generator[None, None, Result]
"""A computation as a generator: it yields between its steps, and returns the result."""

WEIGHT_PER_STEP: Final = 40
"""The weight of the items in one step. A unit of weight is the work for one small object, such as a
handler. On a slow host that takes up to 0.1 ms, and one turn may run steps of several computations.
"""
BYTES_PER_STEP: Final = 256 * 1024


def mapped(
    function: Callable[[Item], Result],
    items: Iterable[Item],
    weight: Callable[[Item, Result], int] = lambda _item, _result: 1,
) -> Steps[list[Result]]:
    """Apply a function to each item. A few light items take only one step."""
    results: list[Result] = []
    spent = 0
    for item in items:
        results.append(function(item))
        spent += weight(item, results[-1])
        if spent >= WEIGHT_PER_STEP:
            spent = 0
            yield
    return results


def pause_if_large(data: bytes) -> Steps[None]:
    """Yield to other tasks if the data is large, so that processing it gets its own step."""
    if len(data) > BYTES_PER_STEP:
        yield


def in_one_step(function: Callable[[Item], Result]) -> Callable[[Item], Steps[Result]]:
    """Wrap a quick function as a `Steps` generator that never pauses."""

    def steps(item: Item) -> Steps[Result]:
        yield from ()
        return function(item)

    return steps


def at_once(steps: Steps[Result]) -> Result:
    """Run all steps without a pause."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return end.value

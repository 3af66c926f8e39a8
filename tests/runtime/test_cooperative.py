"""Computations in steps: when other tasks run, and who gets results and errors."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.runtime.cooperative import run_steps, start_steps
from restate_node.runtime.simulated.loop import simulate
from restate_node.runtime.task_center import TaskCenter
from restate_node.types.cooperative import WEIGHT_PER_STEP, at_once, mapped


@pytest.mark.parametrize(
    ("count", "pauses"), [(0, False), (WEIGHT_PER_STEP - 1, False), (3 * WEIGHT_PER_STEP, True)]
)
def test_only_many_items_let_other_tasks_run(count: int, pauses: bool) -> None:
    """Goal: both drivers return the same, and little work does not wait for a busy loop."""

    async def main() -> None:
        others = []
        asyncio.get_running_loop().call_soon(others.append, "ran")
        assert await run_steps(mapped(str, range(count))) == [str(n) for n in range(count)]
        assert bool(others) is pauses

    asyncio.run(main())
    assert at_once(mapped(str, range(count))) == [str(n) for n in range(count)]


def test_heavy_items_end_a_step_sooner() -> None:
    """Goal: a few services with many handlers do not share one step."""
    weights = [1, WEIGHT_PER_STEP, WEIGHT_PER_STEP, 1]
    assert len(list(mapped(str, weights, lambda weight, _: weight))) == 2


def test_the_error_of_a_late_step_reaches_the_caller() -> None:
    """Goal: no driver takes an error for the end."""
    texts = ["1"] * WEIGHT_PER_STEP + ["one"]
    with pytest.raises(ValueError, match="one"):
        at_once(mapped(int, texts))
    with pytest.raises(ValueError, match="one"):
        asyncio.run(run_steps(mapped(int, texts)))


@pytest.mark.parametrize(("count", "task_count"), [(1, 0), (3, 1)])
def test_only_further_steps_get_a_task(count: int, task_count: int) -> None:
    """Goal: the first step is done when the call returns, and the others follow."""
    done = [0]

    def steps():
        for number in range(1, count):
            yield
            done.append(number)

    async def main(_) -> None:
        tasks = TaskCenter()
        start_steps(tasks, "count", steps())
        assert (done, len(tasks)) == ([0], task_count)
        await asyncio.sleep(1)
        assert (done, len(tasks)) == (list(range(count)), 0)

    simulate(1, main)

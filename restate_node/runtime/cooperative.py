"""Runs computations of `types.cooperative` on the event loop, one step in each turn. A computation
of one step runs like a plain function.
"""

from __future__ import annotations

import asyncio
from typing import TypeVar

from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.types.cooperative import Steps

Result = TypeVar("Result")


async def run_steps(steps: Steps[Result]) -> Result:
    """Run a computation to its end, and return its result. Other tasks run between its steps."""
    try:
        while True:
            next(steps)
            await asyncio.sleep(0)
    except StopIteration as end:
        return end.value


def start_steps(tasks: TaskCenter, name: str, steps: Steps[None]) -> None:
    """Start a computation for a caller that cannot await it.

    The first step runs at once, and any further steps run in a background task.
    """
    try:
        next(steps)
    except StopIteration:
        return
    tasks.spawn(TaskKind.BACKGROUND, name, run_steps(steps))

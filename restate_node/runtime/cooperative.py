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
    """Return the result. Other tasks run between the steps."""
    try:
        while True:
            next(steps)
            await asyncio.sleep(0)
    except StopIteration as end:
        return end.value


def start_steps(tasks: TaskCenter, name: str, steps: Steps[None]) -> None:
    """Run the first step now, and any others in a task. For callers that cannot wait."""
    try:
        next(steps)
    except StopIteration:
        return
    tasks.spawn(TaskKind.BACKGROUND, name, run_steps(steps))

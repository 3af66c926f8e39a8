"""The timer for the deadlines of calls, in virtual time."""

from __future__ import annotations

import asyncio
from math import inf

import pytest

from restate_node.fabric.deadline_timer import DeadlineTimer
from restate_node.runtime.simulated.loop import SimLoop, simulate


@pytest.mark.parametrize(
    ("deadlines", "sweeps"),
    [
        ([5.0], [5.0]),
        ([5.0, 1.0, 3.0], [1.0, 3.0, 5.0]),
        ([1.0, 1.01, 1.02], [1.0, 1.05]),
        ([inf], []),
    ],
)
def test_sweeps_follow_the_deadlines(deadlines: list[float], sweeps: list[float]) -> None:
    """Goal: no sweep without a deadline, and one for deadlines that are close together."""
    times: list[float] = []

    async def main(loop: SimLoop) -> None:
        began = loop.time()

        def expire(now: float) -> float:
            times.append(now - began)
            return min((began + at for at in deadlines if began + at > now), default=inf)

        deadline_timer = DeadlineTimer(expire)
        for deadline in deadlines:
            deadline_timer.plan(began + deadline)
        await asyncio.sleep(10)

    simulate(1, main)
    assert times == pytest.approx(sweeps, abs=0.005)

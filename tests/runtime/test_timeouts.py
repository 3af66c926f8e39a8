"""Timeouts behave like timers of the loop, before and after their sweep."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.timeouts import Timeouts
from tests.worlds import simulated


@pytest.mark.parametrize("delay_s", [0.2, 1.0, 1.5, 60.0])
@pytest.mark.parametrize("cancelled_after_s", [0.1, 1.2, 100.0])
@simulated()
async def test_a_timeout_expires_in_time_unless_cancelled(
    loop: SimLoop, delay_s: float, cancelled_after_s: float
) -> None:
    """Goal: a sweep changes no time. How: use one callback twice, in virtual time."""
    timeouts, expired = Timeouts(loop), list[float]()

    def note() -> None:
        expired.append(loop.time())

    for _ in range(2):
        expected = [loop.time() + delay_s] if delay_s < cancelled_after_s else []
        timeouts.set(delay_s, note)
        await asyncio.sleep(cancelled_after_s)
        timeouts.cancel(note)
        await asyncio.sleep(delay_s)
        assert expired == pytest.approx(expected, abs=0.01)
        expired.clear()

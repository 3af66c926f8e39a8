"""Few pieces move at a time."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.transfer_limiter import PIECES_MAX, SLOT_S_MAX, TransferLimiter


@pytest.mark.parametrize("takes_s", [0.1, 0.3, 60.0])
def test_a_place_is_free_when_its_piece_has_moved_or_is_stuck(takes_s: float) -> None:
    """Goal: a log that does not answer stops no others, and no slot is given twice. How: when
    three windows of pieces begin.
    """
    began = Counter[float]()

    async def main(loop: SimLoop) -> None:
        window, start_s = TransferLimiter(), loop.time()

        async def move() -> None:
            async with window.slot():
                began[round(loop.time() - start_s, 2)] += 1
                await asyncio.sleep(takes_s)

        await asyncio.gather(*(move() for _ in range(3 * PIECES_MAX)))

    simulate(1, main)
    assert began == {number * min(takes_s, SLOT_S_MAX): PIECES_MAX for number in range(3)}

"""The partitions of a node share the time of each turn of the loop."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from restate_node.roles.worker.replay_turns import TURN_S_MAX, ReplayTurns

SLICES_PER_TURN = 4


@pytest.mark.parametrize("partitions", [1, 2, 24])
async def test_partitions_have_one_budget(partitions: int) -> None:
    """Goal: a turn has the slices of one budget, and one slice of each further partition. Method:
    all have endless work, and another task counts their slices in each turn.
    """
    turns, slices = ReplayTurns(), Counter[int]()

    async def replay(partition: int) -> None:
        while True:
            slices[partition] += 1
            if turns.spend(TURN_S_MAX / (SLICES_PER_TURN + 0.5)):
                await turns.next_turn()

    tasks = [asyncio.create_task(replay(partition)) for partition in range(partitions)]
    for _ in range(5):
        slices.clear()
        await asyncio.sleep(0)
        assert sorted(slices.values()) == [1] * (partitions - 1) + [SLICES_PER_TURN]
    for task in tasks:
        task.cancel()

"""The partitions of a node share the time of each turn of the loop."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from restate_node.roles.worker.loop_budget import PARTITIONS_TURN_S_MAX, LoopBudget
from tests.waiting import WAIT_S_MAX

SLICES_PER_TURN = 4
SLICE_S = PARTITIONS_TURN_S_MAX / (SLICES_PER_TURN + 0.5)


@pytest.mark.parametrize("partitions", [1, 2, 24])
async def test_partitions_have_one_budget(partitions: int) -> None:
    """Goal: a turn has the slices of one budget, and all partitions get equal shares. How: all
    have endless work, and another task counts their slices in each turn.
    """
    budget, slices = LoopBudget(), Counter[int]()

    async def replay(partition: int) -> None:
        while True:
            await budget.room_for(SLICE_S)
            slices[partition] += 1
            budget.spend(SLICE_S)

    tasks = [asyncio.create_task(replay(partition)) for partition in range(partitions)]
    while (before := slices.total()) < 3 * SLICES_PER_TURN * partitions:
        await asyncio.sleep(0)
        assert slices.total() - before <= SLICES_PER_TURN
    assert slices == dict.fromkeys(range(partitions), 3 * SLICES_PER_TURN)
    for task in tasks:
        task.cancel()


async def test_a_partition_that_stops_holds_up_no_other() -> None:
    """Goal: the line outlives its first member. How: cancel it while another waits behind it."""
    budget = LoopBudget()
    budget.spend(PARTITIONS_TURN_S_MAX)
    first, second = (asyncio.create_task(budget.room_for(SLICE_S)) for _ in range(2))
    await asyncio.sleep(0)
    first.cancel()
    await asyncio.wait_for(second, WAIT_S_MAX)


async def test_short_steps_do_not_starve_a_long_one() -> None:
    """Goal: a step that needs a whole turn gets one. How: another partition spends a little in
    each turn.
    """
    budget = LoopBudget()

    async def trickle() -> None:
        while True:
            await budget.room_for(SLICE_S)
            budget.spend(SLICE_S / 10)
            await asyncio.sleep(0)

    others = [asyncio.create_task(trickle())]
    await asyncio.sleep(0)
    others.append(asyncio.create_task(trickle()))
    await asyncio.wait_for(budget.room_for(PARTITIONS_TURN_S_MAX), WAIT_S_MAX)
    for task in others:
        task.cancel()


async def test_newcomers_do_not_overtake_those_who_wait() -> None:
    """Goal: under overload, each wait ends. How: more steps arrive in each turn than it can run."""
    budget, served, tasks = LoopBudget(), list[int](), list[asyncio.Task[None]]()

    async def step(turn: int) -> None:
        await budget.room_for(SLICE_S)
        budget.spend(SLICE_S)
        served.append(turn)

    for turn in range(20):
        tasks += [asyncio.create_task(step(turn)) for _ in range(2 * SLICES_PER_TURN)]
        await asyncio.sleep(0)
    await asyncio.gather(*tasks)
    assert max(abs(turn - due) for turn, due in zip(served, sorted(served), strict=True)) <= 2

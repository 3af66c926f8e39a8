"""The budget for large payloads: the limit holds, some task always proceeds, and nothing leaks."""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress

from restate_node.runtime.memory_budget import COPIES, SMALL_BYTES, MemoryBudget
from restate_node.runtime.simulated.loop import SimLoop, simulate

LARGE = 2 * SMALL_BYTES


def test_small_payloads_are_free() -> None:
    """Goal: ordinary calls never wait. How: many of them, with no budget at all."""
    budget = MemoryBudget(0)
    assert all(budget.share().hold_now(SMALL_BYTES) for _ in range(100))
    assert budget.taken_bytes == 0


async def test_one_always_gets_to_the_end() -> None:
    """Goal: requests with half of their bodies do not block each other. How: two grow beyond the
    budget; the first one need not wait.
    """
    budget = MemoryBudget(2 * LARGE * COPIES)
    first, second = budget.share(), budget.share()
    await first.hold(LARGE)
    await second.hold(LARGE)
    await first.hold(2 * LARGE)
    waiting = asyncio.ensure_future(second.hold(2 * LARGE))
    await asyncio.sleep(0)
    await first.hold(3 * LARGE)
    assert not waiting.done() and second.is_waiting
    first.clear()
    await waiting
    assert budget.taken_bytes == 2 * LARGE * COPIES


def test_any_order_of_requests() -> None:
    """Goal: only one exceeds the budget, all get their turn, and all is given back. How:
    random sizes, pauses and cancellations.
    """

    async def main(loop: SimLoop, seed: int) -> None:
        chance = random.Random(seed)
        budget = MemoryBudget(4 * LARGE * COPIES)
        ended: list[int] = []

        async def request(number: int) -> None:
            with budget.share() as share:
                for piece in range(1, chance.randrange(2, 6)):
                    await share.hold(piece * LARGE)
                    assert budget.taken_bytes <= (4 + 5) * LARGE * COPIES
                    await asyncio.sleep(chance.random())
            ended.append(number)

        requests = [loop.create_task(request(number)) for number in range(20)]
        await asyncio.sleep(chance.random() * 3)
        left = chance.sample(requests, 5)
        for task in left:
            task.cancel()
        for task in requests:
            with suppress(asyncio.CancelledError):
                await task
        assert len(ended) >= 15
        assert budget.taken_bytes == 0

    for seed in range(100):
        simulate(seed, lambda loop, seed=seed: main(loop, seed))

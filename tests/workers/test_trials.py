"""Calls that need no thread pass the backlog of their handler. In virtual time."""

from __future__ import annotations

import asyncio
import json
from collections import Counter

from restate_node.types.workers.link import LIMITS, TRIALS
from tests.waiting import until
from tests.workers.step_lab import ONCE, in_lab

PATH = "/invoke/Job/run"


@in_lab
async def test_each_waiting_call_gets_one_trial(lab):
    """Goal: from each leader, and without a failure, or a step that ties it to its version.
    How: three nodes share a worker that takes only trials for a while.
    """
    attempts, rendered = Counter(), []

    async def handler(ctx):
        attempts[key := ctx.key()] += 1
        if key.startswith("miss"):
            await lab.step(ctx, key, 0)
            await ctx.run_typed("render", lambda: rendered.append(key))

    async def set_limits(limits: dict[str, int]) -> None:
        (worker,) = lab.workers.values()
        await worker.run(worker.link.ask("POST", LIMITS, (), json.dumps(limits).encode()))

    await lab.open(handler, ("node-1",), size=3, invocation_retry_policy=ONCE)
    await lab.call("miss")
    await set_limits({PATH: 0, PATH + TRIALS: 2})
    misses = asyncio.gather(*(lab.call(f"miss{number}") for number in range(12)))
    await until(lambda: len(attempts) == 13)
    await asyncio.wait_for(asyncio.gather(*(lab.call(f"hit{number}") for number in range(12))), 1)
    assert set(attempts.values()) == {1} and rendered == list(lab.starts) == ["miss"]
    await set_limits({PATH: 1})
    await misses
    assert len(rendered) == len(set(rendered)) == 13

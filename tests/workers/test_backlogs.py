"""Calls for which no worker has room wait on the nodes. In virtual time."""

from __future__ import annotations

import asyncio
import gc
import json
from collections import Counter

import pytest

from restate_node.roles.worker.invoker.attempt import Attempt
from restate_node.runtime.services import DispatchInfo, RequestHead
from restate_node.types.workers.link import LIMITS
from restate_node.worker_pool.claims import SlotRequest
from restate_node.worker_pool.wait_queue import WaitQueue
from tests.workers.step_lab import in_lab

PATH = "/invoke/Job/run"


async def set_limits(lab, limits: dict[str, int]) -> None:
    for worker in lab.workers.values():
        await worker.run(worker.link.ask("POST", LIMITS, (), json.dumps(limits).encode()))


@in_lab
async def test_an_ended_attempt_needs_no_garbage_collection(lab):
    """Goal: those of a backlog are old, so a cycle would keep them for long. How: count them."""

    async def handler(ctx):
        await ctx.run_typed("render", lambda: None)

    def attempts() -> int:
        return sum(type(one) is Attempt for one in gc.get_objects())

    await lab.open(handler, ("node-1",))
    before = attempts()
    await asyncio.gather(*(lab.call(f"key{number}") for number in range(5)))
    await asyncio.sleep(5)
    assert attempts() <= before


@pytest.mark.parametrize("slots_of_node", [100, 2])
@in_lab
async def test_resumed_and_new_calls_take_turns(lab, slots_of_node):
    """Goal: neither kind waits for all of the other. How: six calls wake up behind twenty, which
    wait for the worker, or already for the slots of the node.
    """
    approvals = {}

    async def handler(ctx):
        if ctx.key().startswith("old"):
            approvals[ctx.key()], approval = ctx.awakeable()
            await approval
        await lab.step(ctx, ctx.key(), 0.1)

    await lab.open(handler, ("node-1",))
    calls = [lab.call(f"old{number}") for number in range(6)]
    await asyncio.sleep(1)
    await lab.workers.popitem()[1].stop()
    lab.world.nodes["node-1"].running.worker.partitions._context.services.slots.resize(
        slots_of_node
    )
    calls += [lab.call(f"new{number}") for number in range(20)]
    await asyncio.sleep(1)
    for one in approvals.values():
        await lab.caller.run(lab.caller.node.request("POST", f"/restate/a/{one}/resolve", True))
    await asyncio.sleep(1)
    await lab.add_worker(slots=1)
    await asyncio.gather(*calls)
    assert "oldnew" * 6 in "".join(name[:3] for name in lab.starts)


async def test_a_resumed_call_passes_those_that_were_handed_back():
    """Goal: it does not wait for a whole burst, which a worker returns. How: the queue's order."""
    queue = WaitQueue(SlotRequest("connect://shop/v1", "Job", True, PATH), None, Counter())
    kinds = [{"has_waited": True}] * 3 + [{"is_resumed": True}] * 2
    heads = [RequestHead("POST", PATH, (), "", DispatchInfo(0, 1, **kind)) for kind in kinds]
    waiting = asyncio.gather(*(queue.open(None, head) for head in heads))
    await asyncio.sleep(0)
    order = []
    for opened, waiter in iter(queue._pop_waiter, None):
        order.append(waiter.head.dispatch.is_resumed)
        opened.set_result(None)
    await waiting
    assert order == [True, False, True, False, False]

"""The cancellation of a caller whose calls wait for the slots of a worker, in virtual time."""

from __future__ import annotations

import asyncio

import pytest
import restate

from restate_node.protocol.partition.commands.invocation_control import POSTPONED_MS_MIN
from tests.waiting import until
from tests.workers.test_caps import send
from tests.workers.worker_world import WorkerWorld, run

pytestmark = pytest.mark.medium
CALLS, SLOTS, STEP_S = 60, 2, 5


@pytest.mark.parametrize("cancels", [True, False])
def test_calls_that_wait_for_a_worker_are_postponed(cancels: bool) -> None:
    """Goal: none begins. If the caller has no worker to cancel them, all run after a minute."""
    parent, mail, sent = restate.Service("Parent"), restate.Service("Mail"), list[int]()

    async def deliver(number: int) -> None:
        sent.append(number)
        await asyncio.sleep(STEP_S)

    @mail.handler()
    async def one(ctx: restate.Context, number: int) -> None:
        await ctx.run_typed("deliver", deliver, number=number)

    @parent.handler()
    async def spread(ctx: restate.Context) -> None:
        await restate.gather(*(ctx.service_call(one, number) for number in range(CALLS)))

    async def scenario(world: WorkerWorld) -> None:
        await world.cluster()
        worker = await world.connect(restate.app([parent]), name="parent")
        await world.connect(restate.app([mail]), name="mail", slots=SLOTS)
        caller = await world.connect(None)
        invocation = await send(caller, "/Parent/spread")
        await until(lambda: len(sent) == SLOTS)
        await asyncio.sleep(2)
        if not cancels:
            worker.kill()
        await caller.run(caller.node.admin("PATCH", f"/invocations/{invocation}/cancel"))
        await asyncio.sleep(POSTPONED_MS_MIN / 1000 - 1)
        assert len(sent) == SLOTS
        await asyncio.sleep(CALLS * STEP_S)
        assert len(sent) == len(set(sent)) == (SLOTS if cancels else CALLS)

    run(scenario)

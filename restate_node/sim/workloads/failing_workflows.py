"""Workflows that fail, the hook that learns of it, and operators who continue them.

    Order/o7/run     step, state, promise │ may pause, fails ─▶ Alerts/Order/failed, which may fail
    Order/o7+/run    ─────── kept ─────── │ may pause, may fail again

Other clients and operators do not know these calls, so each failure and pause is the handler's own.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Final

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.roles.admin.invocation_control import ControlRequest, InvocationControl
from restate_node.roles.http_ingress.submission import CallRequest, InvocationClient
from restate_node.runtime.simulated.services import SimServices
from restate_node.sim.history.failures import HookCalled, OrderRan, RestartResult
from restate_node.sim.history.invocations import HandlerReturned, ReplayDiverged
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.workloads.attempt_errors import RetryableError, TerminalError
from restate_node.sim.workloads.fake_endpoint import Handler, served
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.sim.workloads.registration import ORDERS, ORDERS_DEPLOYMENT
from restate_node.sim.workloads.workload import WorkloadContext, pause
from restate_node.sim.world import NodeIncarnation
from restate_node.types.execution.invocations import Failure, RawInvocationId, Success
from restate_node.types.messages.invocations import ControlAction

AGAIN: Final = "+"
"""The suffix that each restart appends to the workflow key."""
LAST_KEPT_ENTRY: Final = 5
"""The index of the last journal entry that a restart keeps. After the input come a step and its
result, the state, and a promise and its answer."""
FAILURE_PROBABILITY: Final = 0.3
"""The probability that a restarted order or the hook fails. A new order always fails."""
PAUSE_PROBABILITY: Final = 0.1
RIVAL_PROBABILITY: Final = 0.3
"""The probability that two operators ask for the same key at once."""
PAUSE_SECONDS: Final = 0.7


@dataclass(frozen=True, slots=True)
class OrderService:
    """The handlers of the orders and of the hook. They run outside of the nodes."""

    recorder: Recorder
    rng: Random

    def serve(self, services: SimServices) -> None:
        """Listen at the address of the deployment."""
        handlers: dict[str, Handler] = {"Order/run": self._order, "Alerts/failed": self._failed}
        services.serve(ORDERS, served(handlers, self._broken))

    async def _order(self, ctx: SdkContext) -> bytes:
        number = await ctx.run(lambda: f"#{self.recorder.next_number()}".encode())
        ctx.set("number", number)
        await ctx.complete_promise("number", number)
        await ctx.complete_promise("number", b"open")
        state, promise = await ctx.fetch("number"), await ctx.promise("number")
        assert isinstance(promise, Success), "no handler rejects the promise"
        former = ctx.key.removesuffix(AGAIN) if ctx.key.endswith(AGAIN) else None
        found = number.decode(), None if state is None else state.decode(), promise.value.decode()
        self.recorder.add(OrderRan(self.recorder.now(), ctx.invocation, ctx.key, former, *found))
        if self.rng.random() < PAUSE_PROBABILITY:
            raise RetryableError("out of stock", pauses=True)
        return await self._end(ctx, 1.0 if former is None else FAILURE_PROBABILITY)

    async def _failed(self, ctx: SdkContext) -> bytes:
        event, now = json.loads(ctx.argument), self.recorder.now()
        self.recorder.add(HookCalled(now, ctx.invocation, event["id"], event["status"]))
        return await self._end(ctx, FAILURE_PROBABILITY)

    async def _end(self, ctx: SdkContext, failure_probability: float) -> bytes:
        """End the handler with success or a terminal error.

        A step decides, so that all attempts end alike.
        """
        if await ctx.run(lambda: b"no" if self.rng.random() < failure_probability else b""):
            raise TerminalError(402, "declined")
        self.recorder.add(HandlerReturned(self.recorder.now(), ctx.invocation, ""))
        return b""

    def _broken(self, invocation: str, text: str) -> None:
        self.recorder.add(ReplayDiverged(self.recorder.now(), invocation, text))


class _Operator:
    """Places orders at one node, and continues those that fail."""

    def __init__(self, life: NodeIncarnation, stage: WorkloadContext) -> None:
        node = life.node
        self._life = life
        self._stage = stage
        self._client = InvocationClient(node.parts.calls, node.clock, node.ports.stream())
        self._control = InvocationControl(node.parts.calls, node.ports.stream())

    async def order(self) -> None:
        """Place one order, and restart it after each failure until it succeeds.

        It gives up if no leader answers.
        """
        handler = self._life.node.cache.schema.value.handler("Order", "run")
        if handler is None:
            return
        key = f"o{self._life.recorder.next_number()}"
        call = self._client.invocation(CallRequest(handler, key, b""))
        with suppress(LeaderTimeout):
            await self._client.submit(call, wait=False)
            invocation = call.id
            while invocation is not None and await self._fails(invocation) and self._stage.writing:
                key += AGAIN
                rivals = 2 if self._life.rng.random() < RIVAL_PROBABILITY else 1
                new = await asyncio.gather(*(self._restart(invocation, key) for _ in range(rivals)))
                invocation = next(filter(None, new), None)

    async def _fails(self, invocation: RawInvocationId) -> bool:
        return isinstance((await self._client.attach(invocation, wait=True)).outcome, Failure)

    async def _restart(self, former: RawInvocationId, key: str) -> RawInvocationId | None:
        kept = ORDERS_DEPLOYMENT, LAST_KEPT_ENTRY
        try:
            said = await self._control.control(
                ControlRequest(ControlAction.RESTART_AS_NEW, former, *kept, key=key)
            )
        except LeaderTimeout:
            return None
        self._life.record(RestartResult, key, said.status.name)
        return said.new_invocation


async def run(life: NodeIncarnation, stage: WorkloadContext) -> None:
    """Place orders concurrently, because a paused order blocks until the end of the run."""
    if stage.load is None or not stage.load.has_failures:
        return
    operator = _Operator(life, stage)
    async with asyncio.TaskGroup() as orders:
        while stage.writing:
            orders.create_task(operator.order())
            await pause(life.rng, PAUSE_SECONDS)

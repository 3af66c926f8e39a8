"""Fan-outs whose calls wait for one key or one slot, and operators who stop them.

    Fans/spread ─▶ Piece/NAME/locked     all wait for that key
                ─▶ Piece/NAME/limited    all wait for the one slot of the scope `fan`

An operator cancels or kills the caller, or the calls: in a batch, or one by one in any order.
Another client calls the same object or scope just before the stop, and again just after it.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.cluster.rule_store import RuleStore
from restate_node.protocol.invocation.call_chains import ChainRow
from restate_node.protocol.limits.rule_book import LimitsUpdate, PutRule
from restate_node.roles.admin.call_chains import for_each
from restate_node.roles.admin.flow_control import FlowControl
from restate_node.roles.admin.invocation_control import InvocationControl
from restate_node.roles.admin.rest.batches import BatchExecutor
from restate_node.roles.admin.rest.json_bodies import ApiError
from restate_node.roles.http_ingress.submission import CallRequest, InvocationClient
from restate_node.runtime.simulated.services import SimServices
from restate_node.sim.history.batches import BystanderSent, FanOutStarted
from restate_node.sim.history.invocations import ControlRequested, HandlerReturned, ReplayDiverged
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.workloads.attempt_errors import Cancelled
from restate_node.sim.workloads.batch_operations import read_rows
from restate_node.sim.workloads.fake_endpoint import Handler, served
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.sim.workloads.invocation_control import ControlClient
from restate_node.sim.workloads.registration import FANS
from restate_node.sim.workloads.workload import WorkloadContext, pause
from restate_node.sim.world import NodeIncarnation
from restate_node.types.execution.batches import BatchAction, BatchPart, BatchRequest
from restate_node.types.execution.invocation_filters import Selection
from restate_node.types.execution.invocations import RawInvocationId, id_text, parse_id_text
from restate_node.types.messages.invocations import ControlAction

CALLS: Final = 40
"""More than a part of a batch, a turn of the outbox, or the kills of one record."""
SCOPE: Final = "fan"
STEP_SECONDS: Final = 0.1
STOP_AFTER_SECONDS: Final = 0.5
SLOW_CANCELLATION_SECONDS: Final = 0.5
PAUSE_SECONDS: Final = 3.0
FAN_OUTS_MAX: Final = 5
"""The most in a run: those that a fault keeps from being stopped must still end in time."""


@dataclass(frozen=True, slots=True)
class FanService:
    """The handlers of fan-outs, which run outside of the nodes."""

    recorder: Recorder

    def serve(self, services: SimServices) -> None:
        """Listen at the address of the deployment."""
        handlers = {"Fans/spread": self._spread, "Piece/locked": _work, "Piece/limited": _work}
        paths: dict[str, Handler] = {p: partial(self._run, one) for p, one in handlers.items()}
        services.serve(FANS, served(paths, self._broken))

    async def _run(self, handler: Handler, ctx: SdkContext) -> bytes:
        await handler(ctx)
        self.recorder.add(HandlerReturned(self.recorder.now(), ctx.invocation, ""))
        return b""

    async def _spread(self, ctx: SdkContext) -> bytes:
        name, handler = ctx.argument.decode().split()
        scope = SCOPE if handler == "limited" else None
        calls = [ctx.begin_call("Piece", handler, name, b"", scope=scope) for _ in range(CALLS)]
        try:
            await ctx.results(*(outcome for _, outcome in calls))
        except Cancelled:
            if ctx.seed % 2:  # Meanwhile its calls are only postponed.
                await asyncio.sleep(SLOW_CANCELLATION_SECONDS)
            for identity, _ in calls:  # Real SDKs begin with the oldest, too.
                ctx.cancel(await ctx.callee(identity))
            raise
        return b""

    def _broken(self, invocation: str, text: str) -> None:
        self.recorder.add(ReplayDiverged(self.recorder.now(), invocation, text))


async def _work(ctx: SdkContext) -> bytes:
    return await ctx.run(lambda: asyncio.sleep(STEP_SECONDS, b""))


class _FanClient:
    """Starts fan-outs at one node, and stops them."""

    def __init__(self, life: NodeIncarnation) -> None:
        node = life.node
        self._life = life
        self._client = InvocationClient(node.parts.calls, node.clock, node.ports.stream())
        self._flow = FlowControl(RuleStore(node.client), node.cache, node.parts.calls, node.clock)
        self._operator = ControlClient(life)
        controls = InvocationControl(node.parts.calls, node.ports.stream())
        self._batches = BatchExecutor(controls, node.cache.schema, node.ports.stream())

    async def start_and_stop(self, name: str) -> None:
        """Raises ApiError, LeaderTimeout, MetadataError."""
        life, rng = self._life, self._life.rng
        spread = life.node.cache.schema.value.handler("Fans", "spread")
        assert spread is not None, "the services are registered"
        handler = rng.choice(("locked", "limited"))
        if handler == "limited":
            await self._flow.put([PutRule(SCOPE, LimitsUpdate(1, None))])
        call = self._client.invocation(CallRequest(spread, "", f"{name} {handler}".encode()))
        rule = SCOPE if handler == "limited" else None
        life.recorder.add(FanOutStarted(life.recorder.now(), id_text(call.id), rule))
        await self._client.submit(call, wait=False)
        await pause(rng, STOP_AFTER_SECONDS)
        control = rng.choice((ControlAction.CANCEL, ControlAction.KILL))
        stop = rng.choice((self._stop_caller, self._stop_batch, self._stop_each))
        await self._send_bystander(call.id, name, handler)
        await stop(control, call.id, name)
        await self._send_bystander(call.id, name, handler)

    async def _send_bystander(self, caller: RawInvocationId, name: str, handler: str) -> None:
        life, scope = self._life, SCOPE if handler == "limited" else None
        piece = life.node.cache.schema.value.handler("Piece", handler)
        assert piece is not None, "the services are registered"
        request = CallRequest(piece, name, b"", scope=scope, limit_key=scope and f"{name}other")
        call = self._client.invocation(request)
        life.recorder.add(BystanderSent(life.recorder.now(), id_text(call.id), id_text(caller)))
        await self._client.submit(call, wait=False)

    async def _open_calls(self, caller: RawInvocationId, name: str) -> list[ChainRow]:
        rows = await read_rows(self._life, "Piece", name)
        own = (row for row in rows if row.invoked_by_id == id_text(caller))
        return [row for row in own if row.status != "completed"]

    async def _stop_caller(self, control: ControlAction, caller: RawInvocationId, _: str) -> None:
        await self._operator.order(control, caller)

    async def _stop_each(self, control: ControlAction, caller: RawInvocationId, name: str) -> None:
        ids = [parse_id_text(row.id) for row in await self._open_calls(caller, name)]
        self._life.rng.shuffle(ids)
        await for_each(ids, partial(self._operator.order, control))

    async def _stop_batch(self, control: ControlAction, caller: RawInvocationId, name: str) -> None:
        life, action = self._life, BatchAction[control.name]
        rows = await self._open_calls(caller, name)
        plan = await self._batches.plan_for(BatchRequest(action, Selection(key=name)), rows, [])
        for subject in plan.subjects:
            life.record(ControlRequested, life.recorder.next_number(), subject.id, control.name)
        await self._batches.apply(BatchPart(action, plan.batch, plan.subjects), "ada")


async def run(life: NodeIncarnation, stage: WorkloadContext) -> None:
    """Start and stop a few fan-outs, during the writing phase."""
    if stage.load is None or not stage.load.has_fan_outs:
        return
    client = _FanClient(life)
    while stage.writing and stage.fan_outs < FAN_OUTS_MAX:
        if life.node.cache.schema.value.deployments:
            stage.fan_outs += 1
            with suppress(ApiError, LeaderTimeout, MetadataError):
                await client.start_and_stop(f"f{stage.fan_outs}.")
        await pause(life.rng, PAUSE_SECONDS)

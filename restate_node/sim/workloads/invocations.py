"""Calls services through the ingress of a node. It makes new calls, and continues those of clients
that died with their nodes, with the same invocation ids.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.roles.http_ingress.submission import CallRequest, InvocationClient
from restate_node.sim.history.invocations import (
    InvocationAcknowledged,
    InvocationCalled,
    InvocationReturned,
    InvocationUnknown,
    TimerSet,
)
from restate_node.sim.workloads.call_planner import CallPlanner
from restate_node.sim.workloads.call_tracker import PendingCall, PlannedCall
from restate_node.sim.workloads.handlers import DUE, outcome_text
from restate_node.sim.workloads.workload import WorkloadContext, pause
from restate_node.sim.world import NodeIncarnation
from restate_node.types.execution.invocations import Outcome, Success, id_text
from restate_node.types.messages.invocations import AttachStatus

WONDER_PROBABILITY: Final = 0.3
WONDERING_MAX: Final = 8
LEAVE_PROBABILITY: Final = 0.2
"""The probability that a client stops waiting after the acknowledgement, so that another client
asks for the outcome.
"""


IN_PIECES_EVERY: Final = 4
"""One call of this many sends its argument in pieces, as if it was large."""


@dataclass
class _RemainingPieces:
    """The pieces of a call's argument that follow its first piece."""

    pieces: list[bytes]

    async def read(self, _: int) -> bytes:
        return self.pieces.pop(0) if self.pieces else b""


def _cut(argument: bytes) -> list[bytes]:
    middle = len(argument) // 2
    return [argument[:middle], argument[middle:]] if middle else [argument]


class Caller:
    """The client of one node process."""

    def __init__(self, life: NodeIncarnation, stage: WorkloadContext) -> None:
        assert stage.load is not None, "a caller needs a load"
        node = life.node
        self._life = life
        self._tracker = stage.tracker
        self._load = stage.load
        self._planner = CallPlanner(stage.load, stage.tracker, life.rng, life.name)
        self._client = InvocationClient(node.parts.calls, node.clock, node.ports.stream())
        self._under_way: dict[asyncio.Task[None], None] = {}
        self._wondering = 0

    def adopt(self) -> None:
        """Continue calls that have no client."""
        for call in self._tracker.orphans():
            if self._has_room:
                self._follow(call)

    def begin(self, *, may_invent: bool) -> None:
        """Make a new call: one from the tracker's list, or, if allowed, a random one. Calls from
        the list ignore the limit of open calls, because the open calls may be waiting for them.
        """
        if not self._life.node.cache.schema.value.deployments:
            return
        if self._tracker.planned_calls:
            self._follow(self._call(self._tracker.planned_calls.popleft()))
        elif may_invent and self._has_room and (planned := self._planner.next()) is not None:
            self._follow(self._call(planned))

    def wonder(self) -> None:
        """Sometimes check that the cluster knows an acknowledged call of any client.

        The check does not count against the limit of open calls, because all open calls may be
        waiting. That happens, for example, when the node is disconnected together with a former
        leader.
        """
        promised = [call for call in self._tracker.open.values() if call.is_acknowledged]
        is_free = self._wondering < WONDERING_MAX
        if promised and is_free and self._life.rng.random() < WONDER_PROBABILITY:
            self._spawn(self._inspect(self._life.rng.choice(promised)))

    @property
    def _has_room(self) -> bool:
        return len(self._under_way) - self._wondering < self._load.under_way_max

    def _follow(self, call: PendingCall) -> None:
        call.owner = self._life.incarnation
        self._spawn(self._to_its_end(call))

    def _spawn(self, activity: Coroutine[Any, Any, None]) -> None:
        task = asyncio.ensure_future(activity)
        self._under_way[task] = None
        task.add_done_callback(lambda done: self._under_way.pop(done, None))

    def _call(self, planned: PlannedCall) -> PendingCall:
        handler = self._life.node.cache.schema.value.handler(planned.service, planned.handler)
        assert handler is not None, f"{planned.service}/{planned.handler} is registered"
        request = CallRequest(
            handler,
            planned.key or None,
            planned.argument.encode(),
            idempotency_key=planned.idempotency_key,
            delay_ms=planned.delay_ms,
            scope=planned.scope,
            limit_key=planned.limit_key,
        )
        invocation = self._client.invocation(request)
        if invocation.start_at_ms is not None:
            argument = f"{DUE}/{invocation.start_at_ms}/{planned.argument}".encode()
            invocation = msgspec.structs.replace(invocation, argument=argument)
        number, me = self._life.recorder.next_number(), self._life.incarnation
        call = PendingCall(number, invocation, planned.waits, me, is_single=bool(planned.single))
        self._tracker.open[call.number] = call
        what = (
            f"{planned.service}/{planned.handler}",
            planned.key,
            planned.argument,
            planned.single,
        )
        self._life.record(InvocationCalled, number, id_text(invocation.id), *what)
        return call

    # ------------------------------------------------------------ one call

    async def _to_its_end(self, call: PendingCall) -> None:
        """Handle a call until it is answered, or until this client stops waiting."""
        try:
            if not call.is_acknowledged:
                await self._submit(call)
            if call.number in self._tracker.open and self._life.rng.random() >= LEAVE_PROBABILITY:
                await self._attach(call)
        except LeaderTimeout:
            pass
        call.owner = None

    async def _submit(self, call: PendingCall) -> None:
        invocation = call.invocation
        if call.number % IN_PIECES_EVERY == 0 and invocation.argument:
            first, *rest = _cut(invocation.argument)
            beginning = msgspec.structs.replace(invocation, argument=first)
            invocation = await self._client.send_argument(beginning, _RemainingPieces(rest))
        submitted = await self._client.submit(invocation, wait=call.waits)
        self._acknowledged(call)
        if submitted.outcome is not None:
            self._answered(call, submitted.outcome)

    async def _attach(self, call: PendingCall) -> None:
        attached = await self._client.attach(call.invocation.id, wait=True)
        if attached.status is AttachStatus.ENDED and attached.outcome is not None:
            self._answered(call, attached.outcome)
        else:
            assert attached.status is not AttachStatus.NOT_READY, (
                "a waiting caller must not get NOT_READY"
            )
            self._life.record(InvocationUnknown, call.number)
            del self._tracker.open[call.number]

    async def _inspect(self, call: PendingCall) -> None:
        """Check that the call is known. Another client may get its outcome meanwhile."""
        self._wondering += 1
        try:
            attached = await self._client.attach(call.invocation.id, wait=False)
        except LeaderTimeout:
            return
        finally:
            self._wondering -= 1
        if attached.status is AttachStatus.NOT_FOUND:
            self._life.record(InvocationUnknown, call.number)

    # ------------------------------------------------------------ answers

    def _acknowledged(self, call: PendingCall) -> None:
        recorder = self._life.recorder
        call.is_acknowledged, call.acknowledged_at = True, recorder.now()
        recorder.add(InvocationAcknowledged(recorder.now(), self._life.name, call.number))
        due_ms = call.invocation.start_at_ms
        if due_ms is not None:
            name = call.invocation.argument.decode().split("/", 2)[2]
            due = recorder.now() + (due_ms - self._life.node.clock.unix_ms()) / 1000
            recorder.add(TimerSet(recorder.now(), name, due))

    def _answered(self, call: PendingCall, outcome: Outcome) -> None:
        text = outcome_text(outcome)
        self._life.record(InvocationReturned, call.number, text, not isinstance(outcome, Success))
        self._tracker.answered(call)
        target = call.invocation.target
        if (target.service, target.handler) == ("Register", "get"):
            self._tracker.values[target.key] = text


async def run(life: NodeIncarnation, stage: WorkloadContext) -> None:
    """Handle calls until the node ends. Open calls are completed even when no new ones start."""
    if stage.load is None:
        return
    caller = Caller(life, stage)
    while True:
        await pause(life.rng, stage.load.pause_seconds)
        caller.adopt()
        caller.begin(may_invent=stage.writing)
        caller.wonder()

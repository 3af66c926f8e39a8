"""Operators at one node. They cancel, kill, pause, resume and purge invocations, and restart ended
ones.

They choose acknowledged calls, or recently started invocations of any caller. Each order is
recorded before the request, and its result afterwards: an order without an answer may have been
carried out.
"""

from __future__ import annotations

from random import Random
from typing import Final

import msgspec

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.roles.admin.invocation_control import ControlRequest, InvocationControl
from restate_node.sim.history.invocations import (
    ControlRequested,
    ControlReturned,
    InvocationAcknowledged,
    InvocationCalled,
)
from restate_node.sim.workloads.call_tracker import SAFE_FROM_OPERATORS, CallTracker, PendingCall
from restate_node.sim.workloads.workload import WorkloadContext, pause
from restate_node.sim.world import NodeIncarnation
from restate_node.types.execution.invocations import Invocation, RawInvocationId, id_text
from restate_node.types.messages.invocations import ControlAction, ControlReply

WEIGHTS: Final = {
    ControlAction.CANCEL: 3,
    ControlAction.KILL: 3,
    ControlAction.PAUSE: 4,
    ControlAction.RESUME: 3,
    ControlAction.PURGE: 2,
    ControlAction.PURGE_JOURNAL: 1,
    ControlAction.RESTART_AS_NEW: 2,
}
CALL_PROBABILITY: Final = 0.5
"""The probability of choosing an open call instead of a recently started invocation."""
SETTLED_SECONDS: Final = 2.0
"""After this time no client submits the call again, so it may be purged."""


class ControlClient:
    """The operators at one node."""

    def __init__(self, life: NodeIncarnation) -> None:
        node = life.node
        self._life = life
        self._control = InvocationControl(node.parts.calls, Random(life.rng.getrandbits(64)))

    async def order(
        self, control: ControlAction, invocation: RawInvocationId
    ) -> ControlReply | None:
        """Send the order until there is a result. Returns None if no leader answers."""
        number = self._life.recorder.next_number()
        self._life.record(ControlRequested, number, id_text(invocation), control.name)
        try:
            said = await self._control.control(ControlRequest(control, invocation))
        except LeaderTimeout:
            return None
        self._life.record(ControlReturned, number, said.status.name)
        return said

    async def meddle(self, stage: WorkloadContext) -> None:
        """Send a random order, such as cancel or kill, for one invocation, if there is any."""
        rng = self._life.rng
        controls, weights = zip(*WEIGHTS.items(), strict=True)
        control = rng.choices(controls, weights)[0]
        found = self._find(stage, control, about_a_call=rng.random() < CALL_PROBABILITY)
        if control is ControlAction.RESTART_AS_NEW:
            if stage.tracker.ended:
                await self._again(stage.tracker, rng.choice(stage.tracker.ended))
        elif found:
            await self.order(control, rng.choice(found))

    async def _again(self, tracker: CallTracker, before: Invocation) -> None:
        """Restart an ended invocation.

        The new invocation counts as acknowledged, and clients ask for its outcome.
        """
        said = await self.order(ControlAction.RESTART_AS_NEW, before.id)
        if said is None or said.new_invocation is None:
            return
        again = msgspec.structs.replace(before, id=said.new_invocation, start_at_ms=None)
        recorder, name, target = self._life.recorder, self._life.name, before.target
        number, now = recorder.next_number(), recorder.now()
        path, argument = f"{target.service}/{target.handler}", before.argument.decode()
        where = (now, name, number, id_text(again.id))
        recorder.add(InvocationCalled(*where, path, target.key, argument, ""))
        recorder.add(InvocationAcknowledged(now, name, number))
        tracker.open[number] = PendingCall(number, again, False, None, True, now)

    def _find(
        self, stage: WorkloadContext, control: ControlAction, *, about_a_call: bool
    ) -> list[RawInvocationId]:
        is_purge = control in (ControlAction.PURGE, ControlAction.PURGE_JOURNAL)
        if not (about_a_call or is_purge):
            return list(stage.tracker.running)
        calls = [call for call in stage.tracker.open.values() if _is_fair_game(call)]
        if is_purge:
            limit = self._life.recorder.now() - SETTLED_SECONDS
            ended = [c for c in calls if c.invocation.id in stage.tracker.returned]
            calls = [c for c in ended if c.acknowledged_at < limit and not c.is_single]
        return [call.invocation.id for call in calls]


def _is_fair_game(call: PendingCall) -> bool:
    target = call.invocation.target
    path = f"{target.service}/{target.handler}"
    return call.is_acknowledged and not any(name in path for name in SAFE_FROM_OPERATORS)


async def run(life: NodeIncarnation, stage: WorkloadContext) -> None:
    """Send orders only during the writing phase, because paused invocations must end in time."""
    load = stage.load
    assert load is not None, "operators need a load"
    control_client = ControlClient(life)
    while stage.writing:
        await pause(life.rng, load.pause_seconds)
        if life.rng.random() < load.meddling_probability:
            await control_client.meddle(stage)

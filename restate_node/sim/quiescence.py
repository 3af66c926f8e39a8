"""The end of a run with invocations: all of them must end, and every client must get the outcome.
Paused invocations are resumed, by operators or by handlers that asked for one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from random import Random
from typing import Final

from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.backlog_table import waiting_calls
from restate_node.protocol.partition.rows.invocation_table import INVOCATION, decode_invocation
from restate_node.protocol.partition.rows.schedule_table import schedules_from
from restate_node.protocol.partition.rows.tables import SCAN_ROWS_MAX, rows_of
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.sim.history.invocations import InvocationsSettled
from restate_node.sim.workloads.call_tracker import CallTracker, PlannedCall
from restate_node.sim.workloads.invocation_control import ControlClient
from restate_node.sim.world import World
from restate_node.types.execution.invocations import RawInvocationId, id_text
from restate_node.types.messages.invocations import ControlAction
from restate_node.types.messages.processors import RunMode

POLL_SECONDS: Final = 0.25
ORDER_SECONDS_MAX: Final = 2.0
LAST_WORD: Final = "last word"


@dataclass(frozen=True, slots=True)
class UnfinishedInvocation:
    """An invocation that has not ended."""

    id: RawInvocationId
    stage: Stage
    target: str

    def __str__(self) -> str:
        return f"{id_text(self.id)} {self.target} {self.stage.name}"


@dataclass(frozen=True, slots=True)
class QuiescenceWaiter:
    """Waits until all invocations have ended, or until a deadline. Clients do the work."""

    world: World
    tracker: CallTracker
    deadline: float
    rng: Random

    async def settle(self) -> None:
        """Complete the promises of workflows. Read the counters when all invocations have ended."""
        confirmations = [
            PlannedCall("Signup", "confirm", w, LAST_WORD) for w in self.tracker.workflows
        ]
        self.tracker.planned_calls.extend(confirmations)
        if await self._until(lambda: self._is_answered() and not self._left()):
            self.tracker.planned_calls.extend(
                PlannedCall("Counter", "tokens", key) for key in self.tracker.counters
            )
            await self._until(self._is_answered)
        recorder = self.world.recorder
        recorder.add(InvocationsSettled(recorder.now(), tuple(self._left())))

    def _is_answered(self) -> bool:
        return not self.tracker.planned_calls and not self.tracker.open

    async def _until(self, condition: Callable[[], bool]) -> bool:
        """Wait for the condition. Meanwhile, operators resume paused invocations one by one."""
        while not condition():
            if self.world.recorder.now() >= self.deadline:
                return False
            await self._resume_one()
            await asyncio.sleep(POLL_SECONDS)
        return True

    async def _resume_one(self) -> None:
        paused = [open_.id for open_ in self._unfinished() if open_.stage is Stage.PAUSED]
        lives = self.world.lives
        if not paused or not lives:
            return
        life = self.rng.choice(lives)
        invocation = self.rng.choice(paused)
        order = ControlClient(life).order(ControlAction.RESUME, invocation)
        task = self.world.loop.spawn(life.incarnation, order, "operator resumes")
        await asyncio.wait({task}, timeout=ORDER_SECONDS_MAX)

    def _left(self) -> list[str]:
        """Describe the unfinished invocations, schedules and backlogs in the leaders' stores."""
        schedules = [text for store in self._led() for text in _busy_schedules(store)]
        backlogs = [f"{n} calls in backlogs" for n in map(waiting_calls, self._led()) if n]
        return [str(unfinished) for unfinished in self._unfinished()] + schedules + backlogs

    def _unfinished(self) -> list[UnfinishedInvocation]:
        return [unfinished for store in self._led() for unfinished in _unfinished(store)]

    def _led(self) -> Iterator[PartitionStore]:
        for life in self.world.lives:
            worker = life.node.partitions
            if worker is None:
                continue
            for status in worker.statuses():
                store = worker.stores().get(status.partition)
                if status.effective_mode is RunMode.LEADER and store is not None:
                    yield store


def _busy_schedules(store: PartitionStore) -> Iterator[str]:
    for record in schedules_from(store, "", SCAN_ROWS_MAX).records:
        if record.running is not None or (record.next is not None and not record.is_paused):
            yield f"schedule {record.schedule.name} has not ended"


def _unfinished(store: PartitionStore) -> Iterator[UnfinishedInvocation]:
    for key, value in rows_of(store, INVOCATION):
        invocation = RawInvocationId(key[len(INVOCATION) :])
        record = decode_invocation(invocation, value)
        if record.stage is not Stage.COMPLETED:
            yield UnfinishedInvocation(invocation, record.stage, str(record.target))

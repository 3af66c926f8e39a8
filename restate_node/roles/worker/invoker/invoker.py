"""Runs the invocations of one partition, as long as this node leads it.

    RunInvocation ─▶ queue ─▶ a run, of at most `concurrent_invocations_limit` at once
    Stored        ─▶ the run: it notifies its SDK
    StopRun       ─▶ the run is cancelled

A new leader reads from the tables which invocations have to run. After that, effects of applied
records name them. Both may name the same run; the invoker starts it once.
"""

from __future__ import annotations

import asyncio
from collections import deque
from functools import partial

import structlog

from restate_node.protocol.partition.effects import RunInvocation, Stored
from restate_node.protocol.partition.invocation_table import read_invocation, running
from restate_node.roles.worker.invoker.context import RunContext
from restate_node.roles.worker.invoker.run import InvocationRun
from restate_node.roles.worker.observer import InvocationObserver
from restate_node.runtime.tasks import TaskKind
from restate_node.types import metrics
from restate_node.types.invocations import RawInvocationId

logger = structlog.get_logger(__name__)


class Invoker:
    """The runs of one leadership term."""

    def __init__(self, context: RunContext, observer: InvocationObserver) -> None:
        self._context = context
        self._running_max = context.services.options.concurrent_invocations_limit
        self._observer = observer
        self._runs: dict[RawInvocationId, InvocationRun] = {}
        self._running: dict[RawInvocationId, asyncio.Task[None]] = {}
        self._waiting: deque[RawInvocationId] = deque()
        self._closed = False

    async def begin(self) -> None:
        """Queue the invocations that the tables list as running, in steps: there may be many."""
        found = running(self._context.store)
        while found:
            for invocation in found:
                record = read_invocation(self._context.store, invocation)
                if record is not None:
                    self.run(RunInvocation(invocation, record.run))
            await asyncio.sleep(0)
            found = running(self._context.store, found[-1])

    def close(self) -> None:
        """Stop all runs. Their progress is stored in the tables."""
        self._closed = True
        self._waiting.clear()
        for task in self._running.values():
            task.cancel()
        self._running.clear()
        self._runs.clear()

    @property
    def queued_count(self) -> int:
        """The number of runs that wait for their turn."""
        return len(self._waiting)

    def find(self, invocation: RawInvocationId) -> InvocationRun | None:
        """The run of an invocation, for introspection."""
        return self._runs.get(invocation)

    def begun(self) -> list[InvocationRun]:
        """The runs that have a task. The others wait for their turn."""
        return [self._runs[invocation] for invocation in self._running if invocation in self._runs]

    def queued(self) -> list[tuple[str, int]]:
        """For each run that waits for its turn: the service, and since when."""
        return [run.queued for run in self._runs.values() if run.queued is not None]

    # ------------------------------------------------------------ what the log says

    def run(self, effect: RunInvocation) -> None:
        """Queue a run, unless it is known. It replaces an older run of the same invocation."""
        known = self._runs.get(effect.invocation)
        if known is not None:
            if known.number >= effect.run:
                return
            self.stop(effect.invocation)
        run = InvocationRun(effect.invocation, effect.run, self._context, self._observer)
        self._runs[effect.invocation] = run
        if self._waiting or len(self._running) >= self._running_max:
            self._waiting.append(effect.invocation)
            run.note_queued()
        else:
            self._start(run)

    def stop(self, invocation: RawInvocationId) -> None:
        """Stop the run of the invocation, if there is one."""
        self._runs.pop(invocation, None)
        task = self._running.pop(invocation, None)
        if task is not None:
            task.cancel()
            self._start_waiting()

    def stored(self, effect: Stored) -> None:
        """Entries of a run are in the journal."""
        run = self._runs.get(effect.invocation)
        if run is not None and run.number == effect.run:
            run.stored(effect)

    def go_on(self, invocation: RawInvocationId, number: int) -> None:
        """Try again now."""
        run = self._runs.get(invocation)
        if run is not None and run.number == number:
            run.go_on()

    # ------------------------------------------------------------ inside

    def _start_waiting(self) -> None:
        while self._waiting and len(self._running) < self._running_max:
            invocation = self._waiting.popleft()
            run = self._runs.get(invocation)
            if run is not None and invocation not in self._running:
                self._start(run)

    def _start(self, run: InvocationRun) -> None:
        self._running[run.invocation] = self._context.tasks.spawn(
            TaskKind.PARTITION_PROCESSOR, "invocation", run.drive(), partial(self._ended, run)
        )
        self._context.services.meters.counts[metrics.SLOTS_ACQUIRED] += 1

    def _ended(self, run: InvocationRun, task: asyncio.Task[None]) -> None:
        if self._running.get(run.invocation) is not task:
            return
        del self._running[run.invocation]
        if self._runs.get(run.invocation) is run:
            del self._runs[run.invocation]
        if self._waiting and not self._closed:
            self._start_waiting()

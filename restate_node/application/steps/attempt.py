"""One request of a node to the SDK. It starts the steps of its handler, or joins them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from contextvars import ContextVar
from typing import Any, Final, Protocol

from restate_node.application.steps.execution import Execution
from restate_node.application.steps.output import StepOutput
from restate_node.application.steps.step import CURRENT_STEP, StepTask
from restate_node.application.steps.threads import Job
from restate_node.application.streams.carriers import Carrier
from restate_node.runtime import python_sdk
from restate_node.runtime.link.stream import LinkStream
from restate_node.runtime.step_host import StepCall

STOP_POLL_S: Final = 0.05


class AttemptOwner(Protocol):
    """What an attempt needs of its process."""

    is_ending: bool
    longest_steps_s: dict[str, float]
    """By handler."""

    def has_time_for(self, handler: str) -> bool:
        """Whether a further step would end before the process does."""
        ...

    def submit(self, handler: str, job: Job) -> None: ...


class Attempt:
    """The `StepHost` of its handler."""

    has_task = True
    _cancellations = 0

    def __init__(self, stream: LinkStream, execution: Execution, owner: AttemptOwner) -> None:
        self.stream = stream
        self.execution = execution
        self._owner = owner
        self._now_s = asyncio.get_running_loop().time
        self._started: dict[StepTask, None] = {}
        """They may use what its handler has opened."""

    def run_in_thread(
        self, executor: Executor | None, work: Callable[[], Any]
    ) -> asyncio.Future[Any]:
        """The loop's `run_in_executor`, for the code of this attempt."""
        execution = self.execution
        job = Job(work, execution.job_ended)
        if executor is None:
            self._owner.submit(execution.handler, job)
        else:
            job.run_in(executor)
            job.result.add_done_callback(job.withdraw)
        execution.add_job(job, CURRENT_STEP.get())
        return job.result

    def carrier_for_step(self, carrier: Carrier) -> Carrier:
        """What the calling code writes to the stream with."""
        step = CURRENT_STEP.get()
        if step is None or not step.is_running:
            return carrier
        step.output = step.output or StepOutput(carrier, self.execution.stream_address)
        return step.output

    # ------------------------------------------------------------ `StepHost`

    def begin(self, seed: int) -> None:
        execution = self.execution
        if execution.seed != seed and not self.stream.is_over:
            execution.seed = seed
            if execution.steps:
                execution.drop_steps()

    async def run_step(self, call: StepCall) -> bytes:
        execution = self.execution
        while True:
            self._check_open()
            if (step := execution.steps.get(call.position)) is None:
                step = await self._run_new(call)
            else:
                await self._join(step, call)
            if step.output is not None and not self.stream.is_over:
                await step.output.flush(execution.stream_address)
            self._check_open()
            if step.name != call.name:  # The handler has taken another path this time.
                execution.forget(step)
            elif step.result is not None:
                return step.result
            elif step.is_unwanted:
                raise python_sdk.terminal_error("cancelled", 409)
            elif step.error is not None:
                raise step.error

    def forget_step(self, position: int) -> None:
        step = self.execution.steps.get(position)
        if step is not None and not self.stream.is_over:
            del self.execution.steps[position]
            if step.is_running:  # Another worker has run it after the end of this one's lease.
                step.stop()

    def cancel_step(self, position: int) -> None:
        if (step := self.execution.steps.get(position)) is not None and not self.stream.is_over:
            step.cancel()

    async def stop_steps(self) -> None:
        self._cancellations += 1
        steps = [one for one in self.execution.running if one.cancellations < self._cancellations]
        for step in steps:
            step.stop()
        for step in steps:
            await step.ended()

    async def outlast_steps(self, on_release: Callable[[], None]) -> None:
        if self._started and self.execution.is_released:
            on_release()
        elif self._started:
            self.execution.at_release.append(on_release)
        for step in list(self._started):
            await step.ended()

    def should_stop(self) -> bool:
        step = CURRENT_STEP.get()
        return self.execution.is_released if step is None else step.is_unwanted

    # ------------------------------------------------------------ inside

    def _check_open(self) -> None:
        if self.stream.is_over:
            raise asyncio.CancelledError

    async def _run_new(self, call: StepCall) -> StepTask:
        owner, execution = self._owner, self.execution
        while owner.is_ending and not owner.has_time_for(execution.handler):
            was_working = execution.is_working
            if execution.steps or was_working:
                await asyncio.sleep(STOP_POLL_S)  # The last result leaves meanwhile.
                self._check_open()
            if not was_working:
                execution.hand_back()
                self._check_open()
        began_s = self._now_s()
        step = execution.start(call, self._cancellations)
        self._started[step] = None
        await step.changes.wait()
        del self._started[step]
        if (took_s := self._now_s() - began_s) > owner.longest_steps_s.get(execution.handler, 0):
            owner.longest_steps_s[execution.handler] = took_s
        return step

    async def _join(self, step: StepTask, call: StepCall) -> None:
        if step.name != call.name:
            step.stop()
            step.output = None
        elif step.output is not None:
            await step.output.flush(self.execution.stream_address)
        await step.ended()


CURRENT: Final = ContextVar[Attempt | None]("attempt", default=None)

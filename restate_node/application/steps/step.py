"""One step, from its start until the journal has its result.

running ─┬─▶ has a result, or an error
         └─ cancelled, and its threads have ended ─▶ has neither
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

from restate_node.application.steps.output import StepOutput
from restate_node.application.steps.threads import Job
from restate_node.runtime.step_host import StepCall
from restate_node.runtime.waiters import Waiters


class StepTask:
    """It runs in a task of its own, in the context of the attempt that has started it."""

    is_running = True
    result: bytes | None = None
    error: BaseException | None = None
    is_unwanted = False
    """Its invocation is cancelled, or has ended."""
    output: StepOutput | None = None
    _is_cancelled = False

    def __init__(
        self, call: StepCall, cancellations: int, on_end: Callable[[StepTask], None]
    ) -> None:
        """`cancellations`: how many its handler has seen before. Only later ones concern it."""
        self.position = call.position
        self.name = call.name
        self.is_async = call.is_async
        self.cancellations = cancellations
        self.jobs: dict[Job, None] = {}
        self.changes = Waiters()
        self._on_end = on_end
        self._task = asyncio.create_task(self._run(call))
        self._task.add_done_callback(self._task_ended)

    @property
    def has_thread(self) -> bool:
        return any(job.thread is not None for job in self.jobs)

    @property
    def has_begun(self) -> bool:
        """False while a `def` step waits for its thread."""
        return self.is_async or not self.jobs or self.has_thread

    @property
    def size_bytes(self) -> int:
        return len(self.result or b"") + (self.output.size_bytes if self.output else 0)

    def cancel(self) -> None:
        """Cancel it if that is possible: a thread cannot be stopped. Idempotent."""
        if not self._is_cancelled and (self.is_async or not self.has_begun):
            self._is_cancelled = True
            self._task.cancel()

    def stop(self) -> None:
        """Its result is no longer needed."""
        self.is_unwanted = True
        self.cancel()

    async def ended(self) -> None:
        while self.is_running:
            await self.changes.wait()

    def job_ended(self, job: Job) -> None:
        del self.jobs[job]
        if self._is_cancelled and self._task.done():
            self._task_ended(self._task)

    async def _run(self, call: StepCall) -> None:
        CURRENT_STEP.set(self)
        try:
            self.result = await call.work()
        except (asyncio.CancelledError, GeneratorExit, KeyboardInterrupt, SystemExit):
            raise
        except BaseException as error:
            self.error = None if self._is_cancelled else error

    def _task_ended(self, _: object) -> None:
        if self.is_running and not (self._is_cancelled and self.jobs):
            self.is_running = False
            self.changes.wake()
            self._on_end(self)


CURRENT_STEP: Final = ContextVar[StepTask | None]("step", default=None)

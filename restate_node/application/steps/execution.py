"""What this process has of one invocation: its newest attempt, its steps, and their results.

Invariant K6: a position has at most one running step.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from restate_node.application.steps.step import StepTask
from restate_node.application.steps.threads import Job
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.stream import LinkStream
from restate_node.sdk.python_sdk import terminal_failure
from restate_node.sdk.step_host import StepCall
from restate_node.types.workers.link import BUSY, LEFT


class Execution:
    """It lasts until the node releases it, or nothing is left."""

    link: LinkConnection | None = None
    stream: LinkStream | None = None
    """Both of the attempt that is open."""
    stream_address = ""
    seed: int | None = None
    """Tells two invocations apart that have had the same id, one after the other."""
    codec: Any = None
    is_cancellable = True
    """See `StepHost.begin` for both."""
    is_leased = False
    """The node sends the next attempt here."""
    has_other_waits = False
    """Its handler waits for a timer or a call beside steps."""
    is_moved = False
    """Its next attempt runs other code, and waits until these steps have ended."""
    is_released = False

    def __init__(
        self, invocation: str, handler: str, on_change: Callable[[Execution], None]
    ) -> None:
        """`on_change` runs when work has ended while no attempt is open."""
        self.invocation = invocation
        self.handler = handler
        self._on_change = on_change
        self.steps: dict[int, StepTask] = {}
        """By position: those that run, and those whose outcome the journal may lack. Those that
        have ended without an attempt are in the order of their ends.
        """
        self.running: dict[StepTask, None] = {}
        self.jobs: dict[Job, StepTask | None] = {}
        """Also those from outside of steps, and from sessions."""
        self.handlers: dict[asyncio.Task[Any], None] = {}
        """The tasks of its attempts. Those of ended ones wait for the steps they have begun."""
        self.at_release: list[Callable[[], object]] = []

    @property
    def is_working(self) -> bool:
        return bool(self.running or self.jobs)

    @property
    def has_results(self) -> bool:
        return any(
            step.result is not None or terminal_failure(step.error) for step in self.steps.values()
        )

    @property
    def has_thread(self) -> bool:
        return any(job.thread is not None for job in self.jobs)

    @property
    def queued_s(self) -> float | None:
        """Since when it has waited for a thread. None if it needs none, or has one."""
        return None if self.has_thread else next((job.queued_s for job in self.jobs), None)

    def start(self, call: StepCall, cancellations: int) -> StepTask:
        step = self.steps[call.position] = StepTask(call, cancellations, self._step_ended)
        self.running[step] = None
        return step

    def forget(self, step: StepTask) -> None:
        if self.steps.get(step.position) is step:
            del self.steps[step.position]

    def add_job(self, job: Job, step: StepTask | None) -> None:
        """The job MUST end with `job_ended`."""
        self.jobs[job] = step
        if step is not None:
            step.jobs[job] = None

    def job_ended(self, job: Job) -> None:
        step = self.jobs.pop(job)
        if step is not None:
            step.job_ended(job)
        if step is None or self.stream is None:
            self._on_change(self)

    def cancel_steps(self, *, spares_threads: bool = True) -> None:
        """Cancel those that can be. The next attempt starts them again. An async step that waits
        for a thread is spared: the thread would do its work all the same.
        """
        for step in self.running:
            if not (spares_threads and step.has_thread):
                step.cancel()

    def note_cancellation(self) -> None:
        """The next handler may not get to see it: it may wait for a lock that the former holds."""
        for step in self.running:
            if self.is_cancellable and not step.cancellations:
                step.stop()

    def drop_steps(self) -> None:
        """None of its steps is needed any more."""
        self.steps.clear()
        for step in self.running:
            step.stop()

    def hand_back(self) -> None:
        """End the open attempt, without a failure. Steps that have not begun will not."""
        for step in self.running:
            if not step.has_begun:
                step.cancel()
                self.forget(step)
        if self.stream is not None:
            is_free = self.is_leased and not (self.steps or self.has_thread)
            self.stream.abort(BUSY if is_free else LEFT)

    def _step_ended(self, step: StepTask) -> None:
        del self.running[step]
        if step.result is None and step.error is None and not step.is_unwanted:
            self.forget(step)
        elif self.stream is None and self.steps.get(step.position) is step:
            self.steps[step.position] = self.steps.pop(step.position)
        if self.stream is None:
            self._on_change(self)

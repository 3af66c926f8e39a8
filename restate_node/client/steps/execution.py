"""The state of one invocation in this process: its newest attempt, its steps, and their results.

Invariant K6: a position has at most one running step.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from enum import IntEnum, auto
from typing import Any, Final

from restate_node.client.sdk.python_sdk import terminal_failure
from restate_node.client.sdk.step_host import StepCall
from restate_node.client.steps.step import StepTask
from restate_node.client.steps.threads import Job
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.stream import LinkStream
from restate_node.types.execution.streams import STREAM_HEADER
from restate_node.types.workers.link import BUSY, CANCELLED_HEADER, LEASE_HEADER, LEFT


class ExecutionState(IntEnum):
    DETACHED = auto()
    """No attempt is open. The steps go on, and their results wait for the next attempt."""
    ATTACHED = auto()
    MOVED = auto()
    """The next attempt runs other code, and waits until these steps have ended."""
    RELEASED = auto()
    """The node no longer needs the steps or their results."""


class ExecutionEvent(IntEnum):
    ATTACH = auto()
    DETACH = auto()
    MOVE = auto()
    RELEASE = auto()


TRANSITIONS: Final = {
    ExecutionState.DETACHED: {
        ExecutionEvent.ATTACH: ExecutionState.ATTACHED,
        ExecutionEvent.MOVE: ExecutionState.MOVED,
        ExecutionEvent.RELEASE: ExecutionState.RELEASED,
    },
    ExecutionState.ATTACHED: {
        ExecutionEvent.ATTACH: ExecutionState.ATTACHED,
        ExecutionEvent.DETACH: ExecutionState.DETACHED,
        ExecutionEvent.MOVE: ExecutionState.ATTACHED,  # The note is older than the attempt.
        ExecutionEvent.RELEASE: ExecutionState.RELEASED,
    },
    ExecutionState.MOVED: {
        ExecutionEvent.ATTACH: ExecutionState.ATTACHED,
        ExecutionEvent.MOVE: ExecutionState.MOVED,
        ExecutionEvent.RELEASE: ExecutionState.RELEASED,
    },
    ExecutionState.RELEASED: {
        ExecutionEvent.DETACH: ExecutionState.RELEASED,
        ExecutionEvent.MOVE: ExecutionState.RELEASED,
        ExecutionEvent.RELEASE: ExecutionState.RELEASED,
    },
}


class Execution:
    """The state of one invocation in this process.

    It lasts until the node releases it, or no work or result is left. Only its methods set its
    fields.
    """

    state = ExecutionState.DETACHED
    link: LinkConnection | None = None
    stream: LinkStream | None = None
    """The stream of the open attempt. `link` is that attempt's link."""
    stream_address = ""
    seed: int | None = None
    """Tells two invocations apart that have had the same id, one after the other."""
    codec: Any = None
    is_cancellable = True
    """Whether a cancellation of the invocation stops its steps. See `StepHost.begin`."""
    is_leased = False
    """Whether the execution has a lease, so that the node sends the next attempt here."""
    is_cancelled = False
    """Whether the invocation is cancelled. See `CANCELLED_HEADER`."""

    def __init__(
        self, invocation: str, handler: str, on_change: Callable[[Execution], None]
    ) -> None:
        """Create the state of an invocation that has no attempt yet.

        `on_change` is called when a step or thread ends while no attempt is open.
        """
        self.invocation = invocation
        self.handler = handler
        self._on_change = on_change
        self.steps: dict[int, StepTask] = {}
        """The steps that run, or whose outcome the journal may lack, by position. Steps that have
        ended without an attempt are in the order of their ends."""
        self.running: dict[StepTask, None] = {}
        self.jobs: dict[Job, StepTask | None] = {}
        """The jobs for threads, each with its step. Jobs of sessions, and from outside of steps,
        are included."""
        self.handlers: dict[asyncio.Task[Any], None] = {}
        """The tasks of this invocation's attempts. That of an ended attempt waits for the steps it
        has begun."""
        self.at_release: list[Callable[[], object]] = []

    # ------------------------------------------------------------ events

    def attach(self, link: LinkConnection, stream: LinkStream, headers: dict[str, str]) -> None:
        """Attach a new attempt, and abort the open one, if any.

        The cluster has given up the leader or the link of the former attempt.
        """
        self.state = TRANSITIONS[self.state][ExecutionEvent.ATTACH]
        if self.stream is not None:
            self.stream.on_end = None
            self.stream.abort(LEFT)
        self.link = link
        self.stream = stream
        self.stream_address = headers.get(STREAM_HEADER, "")
        self.is_leased = LEASE_HEADER in headers
        self.is_cancelled = CANCELLED_HEADER in headers
        stream.ends_by_itself = not self.is_leased

    def detach(self) -> None:
        self.state = TRANSITIONS[self.state][ExecutionEvent.DETACH]
        self.link = self.stream = None

    def move(self) -> None:
        self.state = TRANSITIONS[self.state][ExecutionEvent.MOVE]

    def release(self) -> None:
        """Stop the invocation's steps, and end its attempt."""
        self.state = TRANSITIONS[self.state][ExecutionEvent.RELEASE]
        if self.steps:
            self.drop_steps()
        while self.at_release:
            self.at_release.pop()()
        if self.stream is not None:
            self.stream.abort(LEFT)

    def begin(self, seed: int, codec: object, *, is_cancellable: bool) -> None:
        """Record that the handler has begun.

        If the random seed has changed, the kept steps belong to a former invocation with the same
        id, and are dropped.
        """
        if self.seed != seed:
            self.seed = seed
            self.codec = codec
            self.is_cancellable = is_cancellable
            if self.steps:
                self.drop_steps()

    def successor(self, on_change: Callable[[Execution], None]) -> Execution:
        """A new execution of the same invocation for another loop, without an attempt or steps."""
        twin = Execution(self.invocation, self.handler, on_change)
        twin.seed = self.seed
        twin.codec = self.codec
        twin.is_leased = self.is_leased
        return twin

    # ------------------------------------------------------------ steps

    @property
    def is_released(self) -> bool:
        return self.state is ExecutionState.RELEASED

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
        """When the execution began to wait for a thread. None if it needs no thread, or has one."""
        return None if self.has_thread else next((job.queued_s for job in self.jobs), None)

    def start(self, call: StepCall, cancellations: int) -> StepTask:
        step = self.steps[call.position] = StepTask(call, cancellations, self._step_ended)
        self.running[step] = None
        return step

    def forget(self, step: StepTask) -> None:
        if self.steps.get(step.position) is step:
            del self.steps[step.position]

    def add_job(self, job: Job, step: StepTask | None) -> None:
        """Track a job for a thread. The caller MUST report its end with `job_ended`."""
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
        """Cancel the steps that can be cancelled. The next attempt starts them again.

        With `spares_threads`, an async step that waits for a thread is spared: the thread would do
        its work all the same.
        """
        for step in self.running:
            if not (spares_threads and step.has_thread):
                step.cancel()

    def note_cancellation(self) -> None:
        """Stop the steps of a cancelled invocation.

        The next attempt's handler cannot be relied on for this. It may be waiting for a lock that
        the former attempt holds, and so never see the cancellation.
        """
        for step in self.running:
            if self.is_cancellable and not step.cancellations:
                step.stop()

    def drop_steps(self) -> None:
        """Stop and forget all steps: none is needed any more."""
        self.steps.clear()
        for step in self.running:
            step.stop()

    def hand_back(self) -> None:
        """End the open attempt, without a failure. Steps that have not begun will not start."""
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
        elif self.stream is None and step.error and step.is_interruption(step.error):
            self.forget(step)  # Otherwise a terminal error would be stored as its result.
        elif self.stream is None and self.steps.get(step.position) is step:
            self.steps[step.position] = self.steps.pop(step.position)
        if self.stream is None:
            self._on_change(self)

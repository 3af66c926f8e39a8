"""Keeps the steps of invocations running in this process, also between their attempts.

An *execution* is the state of one invocation here: its attempt, steps and results. While this
process has the *lease* on an invocation, the node sends that invocation to no other worker. This
module owns the executions, and answers the node's requests about their leases.

    the attempt ends with   its steps
    RELEASED                are stopped and forgotten
    TIMED_OUT               are cancelled, if they are async
    anything else           go on

A node without leases may send the next attempt elsewhere, so any early end counts as a timeout.

The handler that began a step keeps its `with` blocks open until the step ends, unless its own
`return` or exception leaves them. A retry also joins a thread that an async step has started. If an
operator resumes the invocation on other code, the new attempt waits for the step, up to its
timeout.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from restate_node.client.host.log_forwarding import logger
from restate_node.client.sdk.step_host import StepCall
from restate_node.client.steps.execution import Execution, ExecutionState
from restate_node.client.steps.late_results import LateResultSender, ResultClient
from restate_node.client.steps.step import StepTask
from restate_node.client.steps.threads import Job
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.requests import respond
from restate_node.runtime.link.stream import LinkStream
from restate_node.types.workers.link import CANCELLED, MOVED, RELEASED, TIMED_OUT

RESULTS_BYTES_MAX: Final = 256 * 1024 * 1024
"""The limit for the results that wait for an attempt. Beyond it, the oldest are dropped."""
STEP_BYTES: Final = 4096
"""The overhead that each step adds to the size of its result."""


class StepRunner:
    """Owns the executions of one `embedded` or `connect` block, across all its links."""

    def __init__(self, link: ResultClient, on_change: Callable[[Execution], None]) -> None:
        """Create a runner without executions.

        `on_change` is called when an attempt ends, and when work that has outlived its attempt
        ends.
        """
        self._on_change = on_change
        self._late_results = LateResultSender(link, self._settle)
        self.executions: dict[str, Execution] = {}
        self._leases: dict[Execution, dict[LinkStream, None]] = {}
        self._idle: dict[Execution, int] = {}
        """The executions that hold only results, with their sizes. Oldest first."""
        self._idle_bytes = 0

    def attach(
        self, invocation: str, link: LinkConnection, stream: LinkStream, headers: dict[str, str]
    ) -> Execution:
        """Attach an attempt to the invocation's execution, which is created if needed."""
        execution = self.executions.get(invocation)
        if execution is None:
            execution = Execution(invocation, stream.head[1], self._settle)
            self.executions[invocation] = execution
        else:
            self._idle_bytes -= self._idle.pop(execution, 0)
        execution.attach(link, stream, headers)
        stream.on_end = partial(self._detach, execution, stream)
        return execution

    def answer_lease(self, invocation: str, lease: LinkStream) -> None:
        """Answer the node's `LEASE` request once the invocation has no step or result here."""
        if (execution := self.executions.get(invocation)) is None:
            respond(lease, 200)
        else:
            self._leases.setdefault(execution, {})[lease] = None
            lease.on_end = partial(self._lease_ended, execution, lease)
            lease.on_note = partial(self._noted, execution)

    def release(self, execution: Execution) -> None:
        """Stop the execution's steps, and end its lease at once. Idempotent."""
        execution.release()
        self._forget(execution)
        self._on_change(execution)

    def adopt(self, former: Execution) -> None:
        """Take over the threads of an execution whose event loop is about to end.

        The former loop MUST wait during this call.
        """
        execution = self.executions[former.invocation] = former.successor(self._settle)
        for job, step in former.jobs.items():
            if job.thread is not None:
                twin = Job(job.thread.result, execution.job_ended)
                execution.add_job(
                    twin, _continue(execution, step, twin) if step and not step.is_async else None
                )
                twin.follow(job.thread)

    def _detach(self, execution: Execution, stream: LinkStream) -> None:
        execution.detach()
        if stream.reason == RELEASED or (stream.is_finished and not execution.is_leased):
            self.release(execution)
            return
        if stream.reason == TIMED_OUT or not execution.is_leased:
            execution.cancel_steps()
        execution.hand_back()
        self._settle(execution)

    def _noted(self, execution: Execution, note: str) -> None:
        if note == CANCELLED:
            execution.note_cancellation()
        elif note == MOVED:
            execution.move()
            if execution.state is ExecutionState.MOVED:
                self._late_results.store_soon(execution)

    def _lease_ended(self, execution: Execution, lease: LinkStream) -> None:
        self._leases.get(execution, {}).pop(lease, None)
        if lease.reason == RELEASED:
            self.release(execution)

    def _settle(self, execution: Execution) -> None:
        if execution.stream is None and execution.is_leased and execution.has_results:
            self._late_results.store_soon(execution)
        if execution.stream is None and not execution.is_working:
            if execution.steps:
                self._keep_results(execution)
            else:
                self._forget(execution)
        self._on_change(execution)

    def _keep_results(self, execution: Execution) -> None:
        size_bytes = sum(STEP_BYTES + step.size_bytes for step in execution.steps.values())
        self._idle_bytes += size_bytes - self._idle.get(execution, 0)
        self._idle[execution] = size_bytes
        while self._idle_bytes > RESULTS_BYTES_MAX:
            oldest = next(iter(self._idle))
            logger.warning(
                "too many results are not stored yet: steps of %s will run again", oldest.invocation
            )
            self.release(oldest)

    def _forget(self, execution: Execution) -> None:
        if self.executions.get(execution.invocation) is execution:
            del self.executions[execution.invocation]
            self._idle_bytes -= self._idle.pop(execution, 0)
            for lease in self._leases.pop(execution, ()):
                respond(lease, 200)


def _continue(execution: Execution, step: StepTask, job: Job) -> StepTask:
    """Continue a `def` step in another execution, as a step that awaits the thread's `job`."""
    call = StepCall(step.position, step.name, lambda: job.result, is_async=False)
    return execution.start(call, step.cancellations)

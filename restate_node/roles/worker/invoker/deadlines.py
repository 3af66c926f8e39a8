"""Enforces the timeouts of an attempt whose SDK is silent.

    silent for the inactivity timeout ─▶ asked to suspend ─ silent for the abort timeout ─▶ aborted

A step on a worker with leases gets the sum of both, or an hour if neither is set. It is not asked
to suspend before: its handler would then miss a cancellation, and its own timers.
"""

from __future__ import annotations

from typing import Final, Protocol

import structlog

from restate_node.cluster.destination import Destination
from restate_node.roles.worker.invoker.context import RunContext
from restate_node.types.execution.attempts import ATTEMPT_FAILED, AttemptFailure, ErrorCode
from restate_node.types.execution.invocations import RawInvocationId, id_text
from restate_node.types.execution.journal import Step

logger = structlog.get_logger(__name__)

LONG_STEP_S: Final = 600.0
SUSPENSION_S: Final = 0.5
"""At the timeout of a step, a handler that only waits still gets this time to suspend."""
POLL_S_MIN: Final = 0.001
STEP_POLL_S_MIN: Final = 0.1
REMEDY: Final = "set abort_timeout for the handler, or worker.invoker.abort-timeout"


class TimeoutTarget(Protocol):
    """The interface through which `AttemptTimeouts` observes and ends an attempt."""

    @property
    def silent_s(self) -> float: ...

    @property
    def running_step(self) -> Step | None:
        """A step that may be running on a worker with leases."""
        ...

    def suspend(self) -> None:
        """Ask the SDK to suspend, and call `asked`."""
        ...

    def time_out(self) -> None: ...


class AttemptTimeouts:
    """Suspends or aborts one attempt when its SDK stays silent. To save work, its one timer is set
    again only when it fires.
    """

    _is_asked = False
    """The SDK was asked to suspend."""
    was_inactive = False
    """Whether the inactivity timeout has asked the SDK to suspend."""
    overdue_step: Step | None = None
    failure: AttemptFailure | None = None
    """The failure of the attempt, once a timeout has aborted it."""
    _has_warned = False

    def __init__(
        self,
        attempt: TimeoutTarget,
        invocation: RawInvocationId,
        destination: Destination,
        context: RunContext,
    ) -> None:
        self._attempt: TimeoutTarget | None = attempt
        self._invocation = invocation
        self._destination = destination
        self._timeouts = context.timeouts

    def start(self) -> None:
        self._timeouts.set(self._timeout_s(), self._poll)

    def asked(self) -> None:
        """Start the abort timeout, because the SDK was just asked to suspend."""
        self._is_asked = True
        self._timeouts.cancel(self._poll)
        self.start()

    def close(self) -> None:
        self._timeouts.cancel(self._poll)
        self._attempt = None

    def _timeout_s(self) -> float:
        if self.overdue_step is not None:
            return SUSPENSION_S
        if self._is_asked or not self._destination.is_bidirectional:
            return self._destination.handler.abort_timeout_ms / 1000
        return self._destination.handler.inactivity_timeout_ms / 1000

    def _poll(self) -> None:
        attempt, handler = self._attempt, self._destination.handler
        assert attempt is not None, "it is not closed"
        if (left_s := self._timeout_s() - attempt.silent_s) > 0:
            self._timeouts.set(max(left_s, POLL_S_MIN), self._poll)
            return
        step = None if self.overdue_step else attempt.running_step
        if step is not None and (left_s := handler.step_timeout_ms / 1000 - attempt.silent_s) > 0:
            self._warn_if_long(step, attempt.silent_s)
            pause_s = max(self._timeout_s(), STEP_POLL_S_MIN)
            self._timeouts.set(max(min(left_s, pause_s), POLL_S_MIN), self._poll)
            return
        self.overdue_step = self.overdue_step or step
        if self._is_asked or not self._destination.is_bidirectional:
            self.failure = self._timed_out()
            attempt.time_out()
        else:
            self.was_inactive = True
            attempt.suspend()

    def _warn_if_long(self, step: Step, silent_s: float) -> None:
        handler = self._destination.handler
        if silent_s >= LONG_STEP_S and not (handler.has_timeouts or self._has_warned):
            self._has_warned = True
            logger.warning(
                "a step has run for ten minutes, and times out after an hour",
                handler=f"{handler.service}/{handler.handler}",
                step=step.name,
                invocation=id_text(self._invocation),
                remedy=REMEDY,
            )

    def _timed_out(self) -> AttemptFailure:
        handler, uri, step = (
            self._destination.handler,
            self._destination.shown_uri,
            self.overdue_step,
        )
        if step is None:
            text = f"{uri} was silent for the abort timeout of {handler.abort_timeout_ms} ms"
        else:
            text = (
                f"the step {step.name!r} has timed out after {handler.step_timeout_ms} ms: {REMEDY}"
            )
        name = step and step.name
        return AttemptFailure(
            ATTEMPT_FAILED, text, related_command_name=name, error_code=ErrorCode.ABORTED
        )

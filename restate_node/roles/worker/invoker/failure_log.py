"""Logs each invocation that has paused or failed (an *incident*), and only counts them if there are
many.

    first incident ─▶ a window of 10 s: 10 lines, the others are counted ─▶ one line for each kind

Fed by `roles.worker.leader.observer`. `retrier` logs each failed attempt here, too.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Final

import structlog

from restate_node.protocol.invocation.next_attempt import FailedAttempt
from restate_node.protocol.invocation.retry import NextStep, describe_next
from restate_node.types.execution.attempts import ATTEMPT_FAILED, AttemptFailure, ErrorCode
from restate_node.types.execution.incidents import Incident, IncidentStatus
from restate_node.types.execution.invocations import RawInvocationId, id_text

logger = structlog.get_logger(__name__)

WINDOW_S: Final = 10.0
LINES_MAX: Final = 10
"""The most incidents that get a line of their own in one window."""
REASON_CHARACTERS_MAX: Final = 500


class FailureLog:
    """Logs the incidents of all partitions of a node, at a limited rate."""

    def __init__(self) -> None:
        self._lines = 0
        self._began_ms = 0
        self._timer: asyncio.TimerHandle | None = None
        self._omitted = Counter[tuple[str, IncidentStatus]]()
        self._examples: dict[tuple[str, IncidentStatus], Incident] = {}

    def add(self, incident: Incident, now_ms: int) -> None:
        """Log an incident, or count it for the end of the window."""
        if now_ms - self._began_ms >= WINDOW_S * 1000:  # In users' tests, only this clock jumps.
            self.end_window()
        if self._timer is None:
            self._began_ms = now_ms
            self._timer = asyncio.get_running_loop().call_later(WINDOW_S, self.end_window)
        if self._lines >= LINES_MAX:
            kind = incident.service, incident.status
            self._omitted[kind] += 1
            self._examples[kind] = incident
            return
        self._lines += 1
        logger.warning(
            "invocation paused" if incident.status == "paused" else "invocation failed",
            invocation=incident.id,
            target=incident.target[:REASON_CHARACTERS_MAX],
            step=incident.step,
            code=incident.code,
            reason=_reason(incident),
        )

    def end_window(self) -> None:
        """Log how many incidents of each kind were left out, with the last one as an example."""
        for (service, status), count in self._omitted.items():
            example = self._examples[service, status]
            logger.warning(
                "more invocations paused" if status == "paused" else "more invocations failed",
                service=service,
                count=count,
                example=example.id,
                step=example.step,
                code=example.code,
                reason=_reason(example),
            )
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._lines = None, 0
        self._omitted.clear()
        self._examples.clear()


def log_failed_attempt(
    invocation: RawInvocationId,
    failed: FailedAttempt,
    deployment: str | None,
    attempts: int,
    step: NextStep,
) -> None:
    target, failure = failed.target, failed.failure
    logger.warning(
        "attempt failed",
        handler=f"{target.service}/{target.handler}",
        invocation=id_text(invocation),
        deployment=deployment,
        error_code=failure.error_code.value,
        reason=failure.message[:REASON_CHARACTERS_MAX],
        attempts=attempts,
        then=describe_next(step),
    )


def internal_failure(invocation: RawInvocationId, error: Exception) -> AttemptFailure:
    """Log an internal error of this node, and return it as the attempt's failure, so that the retry
    policy applies.
    """
    logger.error("internal error in an attempt", invocation=id_text(invocation), exc_info=error)
    text = f"internal error ({type(error).__name__}): the log of the leader has the details"
    return AttemptFailure(ATTEMPT_FAILED, text, error_code=ErrorCode.ATTEMPT_FAILED)


def _reason(incident: Incident) -> str:
    """The incident's message without the traceback of a Django task, which the worker has
    logged.
    """
    return incident.message[:REASON_CHARACTERS_MAX].partition("\nTraceback (")[0]

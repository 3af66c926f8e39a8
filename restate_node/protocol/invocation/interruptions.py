"""Decides what follows an attempt that the server or a graceful stop has ended.

    interrupted ─▶ again at once ─▶ interrupted ─▶ again, at most once a second ─▶ … ─▶ shown

An invocation that is only ever interrupted never ends, so it is then shown like one that fails.
A graceful stop never uses up a retry. A handler that keeps reaching the inactivity timeout would
repeat its work forever, so its further timeouts are ordinary failures: its retry policy ends it.

Driven by `roles.worker.invoker.run`, through `run_state`.
"""

from __future__ import annotations

from math import inf
from typing import Final

import msgspec

from restate_node.types.execution.attempts import AttemptFailure, ErrorCode, FailureBehavior
from restate_node.types.execution.journal import MessageType

RESTART_INTERVAL_MS: Final = 1000
UNSHOWN_MAX: Final = 5
"""The most interruptions in a row that are not shown as failures."""
FREE_TIMEOUTS_MAX: Final = 5
"""The most inactivity timeouts without progress that use up no retry."""


class Interrupted(msgspec.Struct, frozen=True):
    """The attempt has ended through no fault of the handler."""

    reason: AttemptFailure
    is_timeout: bool = False
    """Whether the inactivity timeout has ended the attempt."""


def obeys_request_to_suspend(failure: AttemptFailure) -> bool:
    """Whether this failure is only the SDK's response to the server's request to suspend.

    A handler with nothing stored to wait for can stop in two ways. It suspends with an open step.
    Or, as a session does, it reports an error outside of any step and asks for an immediate retry.
    """
    if failure.related_command_type == MessageType.RUN_COMMAND:
        return failure.error_code is ErrorCode.ATTEMPT_FAILED
    return failure.next_retry_delay_ms == 0 and failure.behavior is FailureBehavior.RETRY


class InterruptionCounter:
    """Counts the interrupted attempts within one run of an invocation."""

    def __init__(self) -> None:
        self._in_row = 0
        self._timeouts = 0
        self._restarted_s = -inf

    def as_failure(self, interrupted: Interrupted) -> AttemptFailure | None:
        """Count an interruption that is a timeout.

        Returns a failure for the retry policy once the free timeouts are used up.
        """
        self._timeouts += interrupted.is_timeout
        if not interrupted.is_timeout or self._timeouts <= FREE_TIMEOUTS_MAX:
            return None
        return msgspec.structs.replace(interrupted.reason, next_retry_delay_ms=None)

    def add(self, now_s: float) -> float | None:
        """Count an interruption.

        Returns the seconds until the next attempt, or None if it must be shown as a failure.
        """
        self._in_row += 1
        if self._in_row > UNSHOWN_MAX:
            return None
        self._restarted_s = max(now_s, self._restarted_s + RESTART_INTERVAL_MS / 1000)
        return self._restarted_s - now_s

    def advanced(self) -> None:
        """Record that the handler has made progress."""
        self._in_row = 0
        self._timeouts = 0

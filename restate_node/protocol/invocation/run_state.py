"""The state of one run of an invocation, and what follows each of its attempts.

A run lasts from the leader's start of the invocation until it completes, suspends or pauses.

    PREPARING ◀─▶ ATTEMPTING ◀─ BACKING_OFF
        └───────────────────────────▲

A run ends in any of these states, when it has reported an `end`.

Driven by `roles.worker.invoker.run`.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final, NamedTuple

from msgspec.structs import replace

from restate_node.protocol.invocation.interruptions import (
    RESTART_INTERVAL_MS,
    Interrupted,
    InterruptionCounter,
)
from restate_node.types.execution.attempts import ATTEMPT_FAILED, AttemptFailure, ErrorCode
from restate_node.types.execution.invocations import Failure
from restate_node.types.execution.progress import RunEnd, Suspended
from restate_node.types.wal import AttemptProgress

HTTP_ERRORS: Final = range(400, 570)
"""The status codes of HTTP errors. Higher codes belong to the service protocol, and callers do not
get them."""
SLOT_KEPT_MS_MAX: Final = 1500
"""The longest pause between attempts for which an invocation in a scope keeps its slots, unless a
rate limits it."""


class RunState(Enum):
    PREPARING = auto()
    """The run is before or after an attempt. It may wait for the log, or for the lease of a
    worker."""
    ATTEMPTING = auto()
    """The run has an attempt, which may still wait for a connection, or for a worker."""
    BACKING_OFF = auto()
    """The run waits for its retry, from the decision until that attempt begins."""


PREPARING, ATTEMPTING, BACKING_OFF = RunState


class Restart(NamedTuple):
    """Begin the next attempt after this pause, and record nothing."""

    pause_s: float


class RecordFailure(NamedTuple):
    """Record the failure, and let the retry policy decide."""

    failure: AttemptFailure
    is_free: bool = False
    """Whether the failure uses up no attempt."""


class RunMachine:
    """The state machine of one run of an invocation. Only its methods set its fields."""

    state = PREPARING
    end: RunEnd | None = None
    """How the run has ended, according to its last report."""
    last_start_ms: int | None = None
    next_retry_ms: int | None = None
    """When the next attempt is due. Set only while the run is BACKING_OFF."""
    last_failure: AttemptFailure | None = None
    """The last failure, kept until an attempt has got further."""
    last_wait: Suspended | None = None
    """What the handler waited for when its attempt broke off. Reset when a later attempt adds an
    entry."""
    _interruptions: InterruptionCounter | None = None
    _announced: AttemptFailure | None = None

    def attempt_began(self, now_ms: int) -> None:
        assert self.state is not ATTEMPTING and self.end is None, f"{self.state}, {self.end}"
        self.state = ATTEMPTING
        self.last_start_ms, self.next_retry_ms = now_ms, None

    def attempt_ended(self, wait: Suspended | None, *, has_advanced: bool) -> None:
        """Record the end of an attempt. `wait` is what its handler has waited for."""
        assert self.state is ATTEMPTING, self.state
        self.state = PREPARING
        self.last_wait = wait or self.last_wait
        if has_advanced and self._interruptions is not None:
            self._interruptions.advanced()

    def reported(self, progress: AttemptProgress) -> None:
        self.end = progress.end
        if progress.entries:
            self.last_wait = None

    def interrupted(self, interrupted: Interrupted, now_s: float) -> Restart | RecordFailure:
        """Decide what follows an interrupted attempt. See `interruptions`."""
        counter = self._interruptions = self._interruptions or InterruptionCounter()
        if (failure := counter.as_failure(interrupted)) is not None:
            return RecordFailure(failure)
        if (pause_s := counter.add(now_s)) is not None:
            return Restart(pause_s)
        shown = replace(interrupted.reason, next_retry_delay_ms=RESTART_INTERVAL_MS)
        return RecordFailure(shown, is_free=True)

    def failed(self, failure: AttemptFailure) -> None:
        self.last_failure = failure

    def recovered(self) -> None:
        self.last_failure = None

    def backs_off(self, until_ms: int) -> None:
        assert self.state is not ATTEMPTING, "the attempt has ended"
        self.state, self.next_retry_ms = BACKING_OFF, until_ms

    @property
    def timeout(self) -> AttemptFailure | None:
        """The last failure, if that was the timeout of an attempt."""
        failure = self.last_failure
        return failure if failure and failure.error_code is ErrorCode.ABORTED else None

    def announce_timeout(self) -> bool:
        """Whether to report the last attempt's timeout to the failure hook.

        If the same timeout occurs several times in a row, only the first is reported.
        """
        is_new, self._announced = self._announced != self.last_failure, self.last_failure
        return is_new


def frees_slots(scope: str | None, delay_ms: int) -> bool:
    """Whether a retry delay is so long that the invocation should free its scope's slots.

    The invocation's run then ends, once no step is running.
    """
    return scope is not None and delay_ms > SLOT_KEPT_MS_MAX


def failure_for_callers(failure: AttemptFailure) -> Failure:
    """The failure that callers get when an invocation has no attempt left."""
    return Failure(failure.code if failure.code in HTTP_ERRORS else ATTEMPT_FAILED, failure.message)

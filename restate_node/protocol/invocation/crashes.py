"""Finds the invocation that crashes its workers, and spares the other invocations on these workers.

All invocations that a worker ran at its crash are *suspects*, until they make progress. Most
crashes are no fault of any invocation, so the first one costs nothing. After its second, a suspect
is *isolated*: a worker takes one of these at a time, beside any other work. A further crash uses up
a retry if it has only one suspect.

A handler whose retry policy allows one attempt gets no free crash: its steps must not run twice.

A long step must not hold up the other suspects. So they wait only for a time, which grows with
their suspicion, and then run side by side.

Driven by `roles.worker.invoker.dispatcher`.
"""

from __future__ import annotations

from typing import Final

import msgspec

from restate_node.types.execution.attempts import ATTEMPT_FAILED, AttemptFailure, ErrorCode

ISOLATION_WAITS_S: Final = (0.0, 0.0, 30.0, 3600.0)
"""How long a suspect waits for isolation, by the number of its crashes."""
SUSPICION_MAX: Final = len(ISOLATION_WAITS_S) - 1


class Crash(msgspec.Struct, frozen=True):
    """An attempt that has failed because its worker process has ended."""

    failure: AttemptFailure
    uses_retry: bool
    has_started: bool = True
    """Whether a step of the attempt may have been running."""

    def is_free(self, attempts_max: int | None) -> bool:
        """Whether the crash uses up none of the attempts that the handler's policy allows."""
        return not self.uses_retry and (attempts_max != 1 or not self.has_started)


def crash_of(reason: str, suspicion: int, *, is_shared: bool) -> Crash:
    """A crash that the leader has seen. `is_shared`: the worker ran several suspects."""
    return Crash(_failure(reason, suspicion + 1), uses_retry=suspicion > 0 and not is_shared)


def unseen_crash(suspicion: int) -> Crash:
    """Describe a worker's crash that also ended its node, so that no leader saw the crash.

    It uses up no retry: the invocation may not have been running, and an isolated attempt is
    counted before it begins.
    """
    reason = "the application's process has ended together with its node"
    return Crash(_failure(reason, suspicion + 1, delay_ms=0), uses_retry=False)


def isolation_wait_s(suspicion: int) -> float:
    """How long a suspect invocation waits for a worker that runs no other isolated invocation."""
    return ISOLATION_WAITS_S[min(suspicion, SUSPICION_MAX)]


def _failure(reason: str, suspicion: int, delay_ms: int | None = None) -> AttemptFailure:
    return AttemptFailure(
        ATTEMPT_FAILED,
        reason,
        next_retry_delay_ms=delay_ms,
        error_code=ErrorCode.UNREACHABLE,
        suspicion=min(suspicion, SUSPICION_MAX),
    )

"""Finds the invocation that crashes its workers, and spares its neighbours.

All invocations that a worker ran at its crash are *suspects*, until they make progress. A worker
takes one suspect at a time, beside any other work. So the next crash has one suspect.

Most crashes are no fault of any invocation, and thousands of long steps must not run one by one.
So a suspect waits only for a time, which grows with its suspicion, and then runs beside others. A
crash with several suspects uses up no retry of theirs.

The likely cause of a first crash in a rollout is the version. So its suspects do not wait for
isolation on another one.

Driven by `roles.worker.invoker.dispatcher`.
"""

from __future__ import annotations

from typing import Final

import msgspec

from restate_node.types.execution.attempts import ATTEMPT_FAILED, AttemptFailure, ErrorCode

ISOLATION_WAITS_S: Final = (30.0, 300.0, 3600.0)
"""By suspicion, from 1."""
FIRST_SUSPECTS_MAX: Final = 32
"""After a first crash, no more wait for isolation: their turn would hardly come in time."""


class Crash(msgspec.Struct, frozen=True):
    """The worker of an attempt has ended."""

    failure: AttemptFailure
    uses_retry: bool


def crash_of(reason: str, suspicion: int, *, is_shared: bool) -> Crash:
    """A crash that the leader has seen. `is_shared`: the worker ran several suspects."""
    is_proven = suspicion > 0 and not is_shared
    return Crash(_failure(reason, suspicion + 1 + is_proven), is_proven or not suspicion)


def unseen_crash(suspicion: int) -> Crash:
    """A crash that has ended the node, too. It uses no retry here: the invocation may not have been
    running, and an isolated attempt is counted before it begins.
    """
    reason = "the application's process has ended together with its node"
    return Crash(_failure(reason, suspicion + 1, delay_ms=0), uses_retry=False)


def needs_isolation(last: AttemptFailure, deployment: str) -> bool:
    """Whether the attempt after this failure waits for a worker without suspects."""
    if last.suspicion == 1:
        return last.crashed_deployment in (None, deployment)
    return last.suspicion > 1


def isolation_wait_s(suspicion: int, waiting: int) -> float:
    """How long a suspect waits for a worker without suspects, behind this many others."""
    if suspicion == 1 and waiting >= FIRST_SUSPECTS_MAX:
        return 0.0
    return ISOLATION_WAITS_S[min(suspicion, len(ISOLATION_WAITS_S)) - 1]


def _failure(reason: str, suspicion: int, delay_ms: int | None = None) -> AttemptFailure:
    return AttemptFailure(
        ATTEMPT_FAILED,
        reason,
        next_retry_delay_ms=delay_ms,
        error_code=ErrorCode.UNREACHABLE,
        suspicion=min(suspicion, len(ISOLATION_WAITS_S)),
    )

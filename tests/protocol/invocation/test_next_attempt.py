"""When a run tries again."""

from __future__ import annotations

from dataclasses import replace

import pytest
from msgspec import structs

from restate_node.protocol.invocation import jobs
from restate_node.protocol.invocation.crashes import crash_of
from restate_node.protocol.invocation.next_attempt import (
    AwaitCode,
    EndCancelled,
    FailedAttempt,
    JobFacts,
    NextAttempt,
    Retry,
    next_attempt,
)
from restate_node.protocol.invocation.retry import Kill, PauseInvocation, RetryPolicy
from restate_node.types.execution.attempts import AttemptFailure, ErrorCode
from restate_node.types.execution.jobs import NO_WORKER
from restate_node.types.execution.journal import MessageType
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.options.choices import OnAttemptsExhausted

HOUR_MS = 3_600_000
POLICY = RetryPolicy(2000, 1.0, 2000, 70, OnAttemptsExhausted.PAUSE)
ONCE = replace(POLICY, attempts_max=1, on_exhausted=OnAttemptsExhausted.KILL)
MAIL = Target(TargetKind.SERVICE, "Jobs", "mail")
SCOPED = structs.replace(MAIL, scope="Jobs.mail")
JOB = JobFacts()

BUG = AttemptFailure(500, "bug")
DECLINED = AttemptFailure(500, NO_WORKER + "no such parameter")
BUSY = AttemptFailure(503, "busy", next_retry_delay_ms=HOUR_MS, error_code=ErrorCode.BUSY)


def step(delay_ms: int) -> AttemptFailure:
    return AttemptFailure(
        500, "m", related_command_type=MessageType.RUN_COMMAND, next_retry_delay_ms=delay_ms
    )


def crash(earlier: int) -> AttemptFailure:
    return crash_of("lost", earlier, is_shared=False).failure


def failed(failure, job=None, attempts=1, *, limited=True, target=MAIL, policy=POLICY):
    return FailedAttempt(target, failure, policy, attempts, limited, job)


TABLE: list[tuple[FailedAttempt, NextAttempt]] = [
    (failed(BUG, JobFacts(is_cancelled=True)), EndCancelled()),
    (failed(DECLINED, JobFacts(is_cancelled=True)), EndCancelled()),
    (failed(DECLINED, JOB, policy=ONCE), AwaitCode(DECLINED, 700)),
    (failed(DECLINED, JobFacts(code_waits=99)), AwaitCode(DECLINED, 42_000)),
    (failed(DECLINED, JOB, target=SCOPED), AwaitCode(DECLINED, 10_500, frees_slots=True)),
    (
        failed(BUG, JobFacts(lacks_task=True), target=SCOPED),
        AwaitCode(jobs.unregistered(MAIL), 700),
    ),
    (failed(step(1000), JobFacts(lacks_task=True), 0, limited=False), Retry(1000)),
    (failed(DECLINED), Retry(2000)),
    (failed(BUG, JOB, 70), PauseInvocation()),
    (failed(crash(0), JOB, policy=ONCE), Kill()),
    (failed(crash(1), JOB, 1), Retry(2000)),
    (failed(crash(2), JOB, 2), Retry(600_000, is_stored=True)),
    (failed(crash(3), JOB, 3), PauseInvocation()),
    (failed(crash(3), JOB, 1), Retry(2000)),  # The other crashes had several suspects.
    (failed(crash(0), JOB, 5), Retry(2000)),  # The other failures were no crashes.
    (failed(crash(3), JobFacts(has_own_policy=True), 3), Retry(2000)),
    (failed(crash(3), None, 3), Retry(2000)),
    (failed(step(HOUR_MS), JOB, 0, limited=False), Retry(HOUR_MS, is_stored=True)),
    (failed(step(HOUR_MS), None, 0, limited=False), Retry(HOUR_MS, is_stored=True)),
    (failed(step(HOUR_MS), JOB, 0, limited=False, target=SCOPED), Retry(HOUR_MS, True, True)),
    (failed(step(1000), JOB, 0, limited=False, target=SCOPED), Retry(1000)),
    (failed(step(HOUR_MS)), Retry(HOUR_MS)),  # A session starts over.
    (failed(BUSY, None, 0, limited=False), Retry(HOUR_MS)),
    (failed(BUG, target=SCOPED), Retry(2000, frees_slots=True)),
]


@pytest.mark.parametrize(("attempt", "expected"), TABLE)
def test_the_table(attempt: FailedAttempt, expected: NextAttempt) -> None:
    """Goal: the first row that applies holds. How: each row, and its nearest neighbours."""
    assert next_attempt(attempt, 0) == expected

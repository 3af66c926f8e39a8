"""Decides when a run tries again after a failure. The first row that applies holds:

    after                                        the run             its due time
    any failure of a cancelled job               ends as cancelled
    a job that needs other code                  waits, uncounted
    the last attempt under `retry`, or the cap   pauses, or fails
    a job's third crash as the only suspect      pauses
    a job's second crash as the only suspect     waits ten minutes   is stored
    a step, or a job, that names its interval    waits that long     is stored, if it is long
    any other failure                            waits by its policy

A stored due time holds for later runs, too, as after a deploy or a change of the leader. Only an
operator's `resume` and a cancellation end such a wait early. The other waits end with their run, so
that a deployed fix is tried at once.

The only suspect of a crash may be a bystander of new jobs that crash, and that are no suspects yet.
So it stays away for a while before its last chance.

Driven by `roles.worker.invoker.retrier`.
"""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec
from msgspec.structs import replace

from restate_node.protocol.invocation import jobs
from restate_node.protocol.invocation.crashes import SUSPICION_MAX
from restate_node.protocol.invocation.retry import (
    Kill,
    PauseInvocation,
    RetryAfter,
    RetryPolicy,
    after_last_attempt,
    next_step,
)
from restate_node.protocol.invocation.run_state import SLOT_KEPT_MS_MAX, frees_slots
from restate_node.types.execution.attempts import AttemptFailure
from restate_node.types.execution.journal import MessageType
from restate_node.types.execution.targets import Target

JOB_CRASHES_MAX: Final = 3
LAST_CHANCE_AFTER_MS: Final = 600_000


class JobFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about a failure that matter only if the invocation is a job."""

    is_cancelled: bool = False
    lacks_task: bool = False
    """Whether the job's task is not registered."""
    code_waits: int = 0
    """How often this run has waited for other code."""
    has_own_policy: bool = False
    """Whether the user has given the task a retry policy, which then decides on crashes, too."""
    is_at_cap: bool = False
    """Whether the job has had all attempts that the node's cap allows. A worker then fails the job
    by itself."""


class FailedAttempt(msgspec.Struct, frozen=True):
    """A failed attempt, with all the inputs that `next_attempt` needs to decide on a retry."""

    target: Target
    failure: AttemptFailure
    policy: RetryPolicy
    attempts: int
    """The number of failures that count against the retry policy, with this one if it is
    `limited`."""
    limited: bool
    job: JobFacts | None = None
    has_rate: bool = False
    """Whether a rule limits the rate of the invocation's starts."""


class Retry(RetryAfter, frozen=True):
    """Count the failure, and wait."""

    frees_slots: bool = False
    is_stored: bool = False
    rejoins_queue: bool = False
    """Whether even the shortest wait ends in the invocation's queue, so that a rate counts the next
    attempt."""


class AwaitCode(msgspec.Struct, frozen=True):
    """Wait for code that can run the job, without counting a failure.

    The registration of a deployment ends the wait early.
    """

    reason: AttemptFailure
    delay_ms: int
    frees_slots: bool = False
    """Whether the job frees its slots while it waits, since other jobs of its scope may fit the
    code."""


class EndCancelled(msgspec.Struct, frozen=True):
    """End a job as cancelled. It has nothing to undo, so it needs no further attempt."""


NextAttempt: TypeAlias = Retry | AwaitCode | EndCancelled | PauseInvocation | Kill


def next_attempt(failed: FailedAttempt, jitter: float) -> NextAttempt:
    """Decide what follows a failed attempt, by the table in this module's docstring.

    `jitter` is a number in [0, 1), drawn by the caller.
    """
    step = _by_table(failed, jitter)
    if failed.has_rate and isinstance(step, Retry):
        return replace(step, frees_slots=True, rejoins_queue=True)
    return step


def _by_table(failed: FailedAttempt, jitter: float) -> NextAttempt:
    failure, job, scope = failed.failure, failed.job, failed.target.scope
    if job is not None and job.is_cancelled:
        return EndCancelled()
    has_run = failure.related_command_type == MessageType.RUN_COMMAND
    if job is not None and (jobs.is_declined(failure) or (job.lacks_task and not has_run)):
        return _await_code(failed, job.code_waits, jitter)
    if job is not None and job.is_at_cap and has_run and not failed.limited:
        return after_last_attempt(failed.policy)
    step = next_step(failed.policy, failed.attempts, failure, jitter, limited=failed.limited)
    if not isinstance(step, RetryAfter):
        return step
    crashes = failed.attempts if failure.suspicion == SUSPICION_MAX else 0
    if job is not None and not job.has_own_policy and crashes >= JOB_CRASHES_MAX - 1:
        is_last = crashes >= JOB_CRASHES_MAX
        return PauseInvocation() if is_last else stored_retry(scope, LAST_CHANCE_AFTER_MS)
    if has_run and not failed.limited and step.delay_ms > SLOT_KEPT_MS_MAX:
        return stored_retry(scope, step.delay_ms)
    return Retry(step.delay_ms, frees_slots(scope, step.delay_ms))


def stored_retry(scope: str | None, delay_ms: int) -> Retry:
    """Build the decision to retry, for a retry whose due time is persisted.

    `delay_ms` is the whole delay, or its remainder if a later run of the invocation takes over.
    """
    return Retry(delay_ms, frees_slots(scope, delay_ms), is_stored=True)


def _await_code(failed: FailedAttempt, earlier_waits: int, jitter: float) -> AwaitCode:
    is_declined = jobs.is_declined(failed.failure)
    frees = is_declined and failed.target.scope is not None
    pause_s = jobs.SCOPED_PAUSE_S if frees else jobs.BACKOFF.exact_pause_s(earlier_waits)
    reason = failed.failure if is_declined else jobs.unregistered(failed.target)
    return AwaitCode(reason, round(1000 * pause_s * (0.7 + 0.6 * jitter)), frees)

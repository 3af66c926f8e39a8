"""Decides what follows a failed attempt: another one after a pause, or none.

    attempt fails ──▶ the SDK says PAUSE or FAIL ─▶ that
                  ├─▶ attempts are used up       ─▶ pause the invocation, or kill it
                  ├─▶ the SDK names a pause, or a busy service asks for one ─▶ attempt after it
                  └─▶ otherwise                  ─▶ initial · factor^(attempts - 1), within a bound

Attempts are counted until the handler has `recovered`. Two kinds of failures use up none. A step
with a policy of its own names its pause, and the SDK enforces its limit. And a service that answers
429 or 503 with `Retry-After` works, and is only busy.

Driven by the invoker of a partition's leader.
"""

from __future__ import annotations

from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from math import log
from typing import Final, TypeAlias

import msgspec

from restate_node.protocol.invocation.failure_counter import blame_of
from restate_node.protocol.invocation.retry_progress import ProgressStatus
from restate_node.types.diagnosis.facts import FailureSource
from restate_node.types.execution.attempts import (
    AttemptFailure,
    ErrorCode,
    FailureBehavior,
    FailureCounts,
)
from restate_node.types.execution.journal import MessageType
from restate_node.types.execution.step_codes import UNSERIALIZABLE_RESULT
from restate_node.types.options.choices import OnAttemptsExhausted

JITTER_SHARE: Final = 0.3
"""A pause is up to this much longer, which spreads the retries of simultaneous failures."""

WAIT_ASKED_MS_MAX: Final = 24 * 60 * 60 * 1000
BUSY: Final = (429, 503)
"""Statuses of a service, or of a proxy before it, that takes no more requests now."""


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """An exponential backoff policy. `attempts_max` counts all attempts; None is unlimited."""

    initial_ms: int
    factor: float
    max_interval_ms: int
    attempts_max: int | None
    on_exhausted: OnAttemptsExhausted


def wait_asked_for_ms(
    status: int, retry_after: str | None, date: str | None, now_ms: int
) -> int | None:
    """The wait that a busy service requests in `Retry-After`, as seconds or as a date. A date is
    compared with the `Date` of the answer if there is one, because clocks may differ by more than
    the wait. None if there is no usable wait.
    """
    if status not in BUSY or retry_after is None:
        return None
    text = retry_after.strip()
    if text.isdecimal():
        return min(int(text[:12]) * 1000, WAIT_ASKED_MS_MAX)
    until_ms = _moment_ms(text)
    if until_ms is None:
        return None
    wait_ms = until_ms - (_moment_ms(date or "") or now_ms)
    return min(wait_ms, WAIT_ASKED_MS_MAX) if wait_ms > 0 else None


def _moment_ms(text: str) -> int | None:
    """Parse an HTTP date."""
    try:
        return int(parsedate_to_datetime(text).timestamp() * 1000)
    except (ValueError, OverflowError):
        return None


def is_limited(failure: AttemptFailure, course: ProgressStatus) -> bool:
    """Whether the failure uses up an attempt of the handler's retry policy.

    A step with its own retry policy uses up none, unless the handler starts over. The SDK of such a
    handler takes each attempt of the step for the first, so the step's policy would never end the
    retries.
    """
    if failure.next_retry_delay_ms is None:
        return True
    if failure.error_code is ErrorCode.BUSY:
        return False
    return (
        failure.related_command_type != MessageType.RUN_COMMAND
        or course is ProgressStatus.STARTS_OVER
    )


def recovered(last: AttemptFailure, course: ProgressStatus, *, suspends: bool) -> bool:
    """Whether an attempt has overcome the last failure, by making progress or by suspending.

    A handler that starts over is the exception: it may suspend before it reaches the place where it
    fails. Its suspension only shows that the deployment works, so it overcomes only a failure of
    the deployment.
    """
    if course is ProgressStatus.STARTS_OVER:
        return suspends and blame_of(last.error_code) is FailureSource.DEPLOYMENT
    return suspends or course is ProgressStatus.ADVANCES


def counted(
    counts: FailureCounts,
    last: AttemptFailure | None,
    failure: AttemptFailure,
    *,
    limited: bool,
    has_new_entries: bool,
) -> FailureCounts:
    """Add one failure to the failure counts.

    `last` is the previous failure, or None if the handler has recovered from it.
    """
    is_same_step = last is not None and last.related_command_name == failure.related_command_name
    return FailureCounts(
        against_policy=counts.against_policy + limited,
        since_entry=1 if has_new_entries else counts.since_entry + 1,
        in_step=counts.in_step + 1 if is_same_step else 1,
    )


class RetryAfter(msgspec.Struct, frozen=True):
    """Try again after at least this time."""

    delay_ms: int


class PauseInvocation(msgspec.Struct, frozen=True):
    """Wait for an operator."""


class Kill(msgspec.Struct, frozen=True):
    """The invocation ends with this failure."""


NextStep: TypeAlias = RetryAfter | PauseInvocation | Kill


def next_step(
    policy: RetryPolicy,
    attempts: int,
    failure: AttemptFailure,
    jitter: float,
    *,
    limited: bool = True,
) -> NextStep:
    """Decide whether to retry, pause or kill an invocation after a failed attempt.

    `limited` says whether this failure uses up an attempt of the policy. `attempts` is the number
    of failures that have done so, including this one if it does. `jitter` is a number in [0, 1),
    drawn by the caller.
    """
    assert attempts >= limited, f"{attempts} attempts cannot have failed"
    assert 0 <= jitter < 1, f"jitter {jitter} is not in [0, 1)"
    match failure.behavior:
        case FailureBehavior.PAUSE:
            return PauseInvocation()
        case FailureBehavior.FAIL:
            return Kill()
        case FailureBehavior.RETRY:
            is_last = policy.attempts_max is not None and attempts >= policy.attempts_max
            if (limited and is_last) or failure.code == UNSERIALIZABLE_RESULT:
                return after_last_attempt(policy)
            if failure.next_retry_delay_ms is not None:
                return RetryAfter(failure.next_retry_delay_ms)
            return RetryAfter(round(_pause_ms(policy, attempts) * (1 + JITTER_SHARE * jitter)))


def after_last_attempt(policy: RetryPolicy) -> PauseInvocation | Kill:
    """What the policy does with an invocation that has no attempt left."""
    return Kill() if policy.on_exhausted is OnAttemptsExhausted.KILL else PauseInvocation()


def _pause_ms(policy: RetryPolicy, attempts: int) -> float:
    """The pause before a retry.

    It compares exponents first, because the power for a thousand attempts overflows a float.
    """
    first, longest = policy.initial_ms, policy.max_interval_ms
    if first >= longest:
        return longest
    if policy.factor <= 1 or first == 0:
        return first
    if (attempts - 1) * log(policy.factor) >= log(longest / first):
        return longest
    return min(first * policy.factor ** (attempts - 1), longest)


def describe_next(step: NextStep) -> str:
    """Describe the step after a failed attempt, for the log."""
    match step:
        case RetryAfter(delay_ms):
            return f"next attempt in {delay_ms / 1000:.1f} s"
        case PauseInvocation():
            return "the invocation is paused"
        case Kill():
            return "the invocation has failed"

"""Decides what follows a failed attempt: another one after a pause, or none.

    attempt fails ──▶ the SDK says PAUSE or FAIL ─▶ that
                  ├─▶ the SDK names a pause, or a busy service asks for one ─▶ attempt after it
                  ├─▶ attempts are used up       ─▶ pause the invocation, or kill it
                  └─▶ otherwise                  ─▶ initial · factor^(attempts - 1), within a bound

Attempts are counted since the last progress: a new entry in the journal resets the number to one. A
pause that the SDK requests comes from a policy in user code (that of a run) with its own limit. So
it is used even if no attempts are left. The same is true for a service that answers 429 or 503 with
`Retry-After`: it works, and is only busy.

Driven by the invoker of a partition's leader.
"""

from __future__ import annotations

from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from math import log
from typing import Final, TypeAlias

import msgspec

from restate_node.types.execution.attempts import AttemptFailure, FailureBehavior
from restate_node.types.options.choices import OnAttemptsExhausted

JITTER_SHARE: Final = 0.3
"""A pause is up to this much longer, which spreads the retries of simultaneous failures."""

WAIT_ASKED_MS_MAX: Final = 24 * 60 * 60 * 1000
BUSY: Final = (429, 503)
"""Statuses of a service, or of a proxy before it, that takes no more requests now."""


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """Pauses between attempts. `attempts_max` counts all attempts; None: unlimited."""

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


class RetryAfter(msgspec.Struct, frozen=True):
    """Try again after at least this time."""

    delay_ms: int


class PauseInvocation(msgspec.Struct, frozen=True):
    """Wait for an operator."""


class Kill(msgspec.Struct, frozen=True):
    """The invocation ends with this failure."""


NextStep: TypeAlias = RetryAfter | PauseInvocation | Kill


def next_step(
    policy: RetryPolicy, attempts: int, failure: AttemptFailure, jitter: float
) -> NextStep:
    """Decide what follows `attempts` attempts in a row without progress, this one included.

    `jitter` is a number in [0, 1), drawn by the caller.
    """
    assert attempts >= 1, f"{attempts} attempts cannot have failed"
    assert 0 <= jitter < 1, f"jitter {jitter} is not in [0, 1)"
    match failure.behavior:
        case FailureBehavior.PAUSE:
            return PauseInvocation()
        case FailureBehavior.FAIL:
            return Kill()
        case FailureBehavior.RETRY:
            return _retry(policy, attempts, failure.next_retry_delay_ms, jitter)


def _retry(policy: RetryPolicy, attempts: int, wanted_ms: int | None, jitter: float) -> NextStep:
    if wanted_ms is not None:
        return RetryAfter(wanted_ms)
    if policy.attempts_max is not None and attempts >= policy.attempts_max:
        return Kill() if policy.on_exhausted is OnAttemptsExhausted.KILL else PauseInvocation()
    return RetryAfter(round(_pause_ms(policy, attempts) * (1 + JITTER_SHARE * jitter)))


def _pause_ms(policy: RetryPolicy, attempts: int) -> float:
    """Compares exponents first, because the power for a thousand attempts overflows a float."""
    first, longest = policy.initial_ms, policy.max_interval_ms
    if first >= longest:
        return longest
    if policy.factor <= 1 or first == 0:
        return first
    if (attempts - 1) * log(policy.factor) >= log(longest / first):
        return longest
    return min(first * policy.factor ** (attempts - 1), longest)

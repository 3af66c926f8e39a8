"""When an operation is tried again: options that several components have."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from restate_node.types.backoff import Backoff
from restate_node.types.options.choices import OnAttemptsExhausted, RetryKind
from restate_node.types.options.settings import MINUTE_MS, SECOND_MS, choice, count, duration, ratio


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryOptions:
    """Pauses between the attempts of one operation."""

    kind: Annotated[RetryKind, choice("How the pause grows.", RetryKind, "type")] = (
        RetryKind.EXPONENTIAL
    )
    initial_interval_ms: Annotated[int, duration("First pause.", minimum=0)] = 100
    factor: Annotated[float, ratio("Each pause is this much longer.")] = 2.0
    attempts_max: Annotated[
        int | None, count("Attempts before giving up.", "max-attempts", 1, unset="unlimited")
    ] = None
    interval_max_ms: Annotated[int, duration("Longest pause.", "max-interval", minimum=0)] = (
        SECOND_MS
    )

    @property
    def backoff(self) -> Backoff:
        factor = self.factor if self.kind is RetryKind.EXPONENTIAL else 1.0
        return Backoff(self.initial_interval_ms / 1000, self.interval_max_ms / 1000, factor)


@dataclass(frozen=True, slots=True, kw_only=True)
class InvocationRetryOptions:
    """Pauses between the attempts of an invocation, unless its service says otherwise."""

    initial_interval_ms: Annotated[int, duration("First pause.")] = 500
    exponentiation_factor: Annotated[float, ratio("Factor by which each pause grows.")] = 2.0
    attempts_max: Annotated[
        int | None, count("Number of attempts.", "max-attempts", 1, unset="unlimited")
    ] = 70
    on_attempts_max: Annotated[
        OnAttemptsExhausted,
        choice("What happens after the last attempt.", OnAttemptsExhausted, "on-max-attempts"),
    ] = OnAttemptsExhausted.PAUSE
    interval_max_ms: Annotated[
        int, duration("Longest pause; up to 30 % are added at random.", "max-interval")
    ] = MINUTE_MS

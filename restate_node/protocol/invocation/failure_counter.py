"""Counts the invocations whose attempts fail, by handler and cause. So a diagnosis need not read
the invocations, however many there are.

An invocation counts from a failed attempt until it recovers or its run ends. In a scope, a
run also ends for the pause before a retry. So entries expire by themselves, too.

Driven by `roles.worker.invoker.retrier`, and read by `roles.worker.facts`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf
from typing import Final, NamedTuple

from restate_node.protocol.invocation.crashes import SUSPICION_MAX
from restate_node.types.diagnosis.facts import FailureGroup, FailureSource
from restate_node.types.execution.attempts import AttemptFailure, ErrorCode
from restate_node.types.execution.failure_messages import differences
from restate_node.types.execution.invocations import RawInvocationId, id_text

INVOCATIONS_MAX: Final = 30_000
MESSAGE_CHARACTERS_MAX: Final = 200
GRACE_MS: Final = 60_000
"""The time after which an invocation whose retry has not begun no longer counts as failing."""

_BLAMES: Final[dict[str, FailureSource]] = {
    ErrorCode.UNREACHABLE: FailureSource.DEPLOYMENT,
    ErrorCode.BUSY: FailureSource.DEPLOYMENT,
    ErrorCode.PROTOCOL_VIOLATION: FailureSource.DEPLOYMENT,
    ErrorCode.VERSION_REFUSED: FailureSource.DEPLOYMENT,
    ErrorCode.JOURNAL_MISMATCH: FailureSource.JOURNAL,
}


def is_suspect(suspicion: int) -> bool:
    """Whether an invocation was involved in so many worker crashes that it may cause them."""
    return suspicion >= SUSPICION_MAX


def blame_of(error_code: str, suspicion: int = 0) -> FailureSource:
    """Whether to blame the handler or something else for a failure with this error code."""
    if is_suspect(suspicion):
        return FailureSource.HANDLER
    return _BLAMES.get(error_code, FailureSource.HANDLER)


def shortened(error_code: str, message: str) -> str:
    """The beginning of a failure's message, or of a mismatch's differences, on one line."""
    if error_code == ErrorCode.JOURNAL_MISMATCH:
        message = differences(message)
    return " ".join(message[:MESSAGE_CHARACTERS_MAX].split())


class _CounterKey(NamedTuple):
    blame: FailureSource
    deployment: str
    handler: str


class _CounterEntry(NamedTuple):
    since_ms: int
    expires_ms: float


@dataclass(slots=True)
class _FailureGroup:
    last: AttemptFailure
    entries: dict[RawInvocationId, _CounterEntry] = field(
        default_factory=dict[RawInvocationId, _CounterEntry]
    )
    """The failing invocations, in the order of their first failures."""
    is_reached: bool = False
    """Whether another attempt has reached the handler since the last failure."""
    expires_ms: int = 0
    """When the cause is outdated, unless it recurs: a retry that still runs has got past it."""


class FailureCounter:
    """Counts the failing invocations of a worker by their cause."""

    def __init__(self) -> None:
        self.causes: dict[RawInvocationId, _CounterKey] = {}
        """The cause of each failing invocation. While this is empty, callers may leave out
        `reached` and `forget`."""
        self._groups: dict[_CounterKey, _FailureGroup] = {}

    def failed(
        self,
        invocation: RawInvocationId,
        called: tuple[str, str],
        failure: AttemptFailure,
        now_ms: int,
        delay_ms: int,
    ) -> None:
        """Count a failed attempt that will be retried after `delay_ms`.

        `called` is the pair of deployment and handler.
        """
        cause = _CounterKey(blame_of(failure.error_code, failure.suspicion), *called)
        if self.causes.get(invocation) != cause:
            self.forget(invocation)
            self._expire(cause, now_ms)
            if len(self.causes) >= INVOCATIONS_MAX:
                return
        group = self._groups.setdefault(cause, _FailureGroup(failure))
        group.last, group.is_reached = failure, False
        since_ms, _ = group.entries.get(invocation, (now_ms, 0))
        expires_ms = now_ms + delay_ms + GRACE_MS
        group.entries[invocation] = _CounterEntry(since_ms, expires_ms)
        group.expires_ms = max(group.expires_ms, expires_ms)
        self.causes[invocation] = cause

    def attempt_began(self, invocation: RawInvocationId) -> None:
        """Keep counting an invocation while its retry runs, however long that takes."""
        if (cause := self.causes.get(invocation)) is not None:
            entries = self._groups[cause].entries
            entries[invocation] = entries[invocation]._replace(expires_ms=inf)

    def reached(self, called: tuple[str, str]) -> None:
        """Record that an attempt has added to the journal, so its deployment works."""
        if (group := self._groups.get(_CounterKey(FailureSource.DEPLOYMENT, *called))) is not None:
            group.is_reached = True

    def forget(self, invocation: RawInvocationId) -> None:
        """Stop counting an invocation that has recovered, or is not retried here any more."""
        if (cause := self.causes.pop(invocation, None)) is not None:
            del self._groups[cause].entries[invocation]
            if not self._groups[cause].entries:
                del self._groups[cause]

    def examples(self, now_ms: int) -> dict[RawInvocationId, FailureGroup]:
        """The groups of failures, each keyed by the invocation that has failed the longest."""
        for cause in list(self._groups):
            self._expire(cause, now_ms)
        found: dict[RawInvocationId, FailureGroup] = {}
        for cause, group in self._groups.items():
            oldest, entry = next(iter(group.entries.items()))
            is_reached = group.is_reached or group.expires_ms <= now_ms
            found[oldest] = FailureGroup(
                FailureSource.HANDLER if is_reached else cause.blame,
                cause.handler,
                len(group.entries),
                id_text(oldest),
                now_ms - entry.since_ms,
                group.last.error_code.value,
                shortened(group.last.error_code, group.last.message),
                cause.deployment,
                is_suspect=is_suspect(group.last.suspicion),
            )
        return found

    def _expire(self, cause: _CounterKey, now_ms: int) -> None:
        while cause in self._groups:
            oldest, entry = next(iter(self._groups[cause].entries.items()))
            if entry.expires_ms > now_ms:
                return
            self.forget(oldest)

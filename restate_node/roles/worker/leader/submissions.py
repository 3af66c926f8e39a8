"""The open requests of ingresses and operators at the leader of a partition.

    SubmitInvocation ─▶ InvocationAccepted ─▶ answer, or wait on ─▶ InvocationEnded ─▶ answer
    AttachInvocation ─────────────────────────────────────────────▶ InvocationEnded ─▶ answer
    ControlInvocation ─▶ OperationApplied ─▶ answer

They are kept in memory only. When the term ends, all waiting callers get the error that the outcome
is unknown, and repeat the request with the same id at the next leader. A caller that has waited for
`ROUND_S` gets a timeout, and repeats the request if its own client still waits. So requests of
clients that have left do not stay here.
"""

from __future__ import annotations

from typing import Final

import msgspec

from restate_node.fabric.router import Reply
from restate_node.protocol.partition.effects import (
    InvocationAccepted,
    InvocationEnded,
    OperationApplied,
)
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.large_values import LargeValue
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.invocations import (
    AttachReply,
    AttachStatus,
    ControlReply,
    SubmitReply,
)

QUESTIONS_MAX: Final = 100_000
ROUND_S: Final = 20.0
SWEEP_S: Final = 2.0


class _Submission(msgspec.Struct, frozen=True):
    """A call on its way to the log."""

    reply: Reply
    wait: bool
    joins: bool


class _ResultWaiter(msgspec.Struct, frozen=True):
    """A caller that waits for the end of an invocation. `is_new` is None if it attached to it."""

    reply: Reply
    is_new: bool | None
    until: float
    is_caller: bool
    """Whether it has made the call, also if it then attached."""

    def answer(self, ended: InvocationEnded, large: LargeValue | None) -> None:
        """Reply with the outcome."""
        if self.is_new is not None:
            self.reply(SubmitReply(self.is_new, None, ended.outcome, ended.expires_at_ms, large))
        else:
            status, expires = AttachStatus.ENDED, ended.expires_at_ms
            self.reply(AttachReply(status, ended.outcome, expires, ended.target, large=large))


class SubmissionTracker:
    """The open requests of one leadership term. `now` is monotonic time in seconds."""

    def __init__(self) -> None:
        self._submitted: dict[tuple[RawInvocationId, int], list[_Submission]] = {}
        self._waiting: dict[RawInvocationId, list[_ResultWaiter]] = {}
        self._operations: dict[bytes, Reply] = {}

    @property
    def is_full(self) -> bool:
        """True when no further request can be kept."""
        open_questions = len(self._submitted) + len(self._waiting) + len(self._operations)
        return open_questions >= QUESTIONS_MAX

    # ------------------------------------------------------------ questions

    def submitted(
        self, invocation: RawInvocationId, seed: int, reply: Reply, wait: bool, joins: bool
    ) -> None:
        """Track a submitted call, to answer when it is accepted or has ended.

        With `joins`, the caller waits for the end even if another call has started the invocation.
        """
        submission = _Submission(reply, wait, joins)
        self._submitted.setdefault((invocation, seed), []).append(submission)

    def has(self, invocation: RawInvocationId, seed: int) -> bool:
        """Whether this call has been submitted, and is not applied yet."""
        return (invocation, seed) in self._submitted

    def failed(self, invocation: RawInvocationId, seed: int, failure: RpcFailure) -> None:
        """Fail the callers of a call that could not be written."""
        for submission in self._submitted.pop((invocation, seed), ()):
            submission.reply(failure)

    def wait(
        self,
        invocation: RawInvocationId,
        reply: Reply,
        is_new: bool | None,
        now: float,
        *,
        is_caller: bool = True,
    ) -> None:
        """Track a caller, to answer when the invocation has ended."""
        waiting = _ResultWaiter(reply, is_new, now + ROUND_S, is_caller)
        self._waiting.setdefault(invocation, []).append(waiting)

    def has_caller(self, invocation: RawInvocationId) -> bool:
        """Whether a client waits for the answer to its own call."""
        waiting = self._waiting.get(invocation)
        return waiting is not None and (waiting[0].is_caller or waiting[-1].is_caller)

    def operate(self, ticket: bytes, reply: Reply) -> None:
        """Track an operation, to answer when it is applied."""
        self._operations[ticket] = reply

    # ------------------------------------------------------------ answers

    def accepted(self, effect: InvocationAccepted, now: float) -> None:
        """Answer the submitters of a call that is now in the log, or let them wait for its end."""
        submissions = self._submitted.pop((effect.invocation, effect.random_seed), ())
        for submission in submissions:
            if submission.wait and (effect.is_new or submission.joins):
                self.wait(effect.invocation, submission.reply, effect.is_new, now)
            else:
                submission.reply(SubmitReply(effect.is_new, effect.start_at_ms))

    def ended(self, effect: InvocationEnded, large: LargeValue | None) -> None:
        """Answer the callers that wait for an outcome, which may refer to a large value."""
        for waiting in self._waiting.pop(effect.invocation, ()):
            waiting.answer(effect, large)

    def operated(self, effect: OperationApplied) -> None:
        """Answer the caller of an operation that was applied."""
        reply = self._operations.pop(effect.ticket, None)
        if reply is not None:
            reply(ControlReply(effect.status, effect.new_invocation))

    def operation_failed(self, ticket: bytes, failure: RpcFailure) -> None:
        """Fail the caller of an operation that could not be written."""
        reply = self._operations.pop(ticket, None)
        if reply is not None:
            reply(failure)

    def sweep(self, now: float) -> float:
        """Reply with a timeout to callers that have waited for `ROUND_S`. Returns the seconds until
        the next sweep.
        """
        for invocation, questions in list(self._waiting.items()):
            if questions[0].until > now:
                continue
            left = [question for question in questions if question.until > now]
            for question in questions[: len(questions) - len(left)]:
                question.reply(RpcFailure(RpcCode.TIMEOUT, "it has not ended yet: ask again"))
            if left:
                self._waiting[invocation] = left
            else:
                del self._waiting[invocation]
        return SWEEP_S if self._waiting else ROUND_S

    def close(self, reason: str) -> None:
        """At the end of the leadership term, tell all callers that the outcome is unknown."""
        failure = RpcFailure(RpcCode.CONNECTION_LOST, reason)
        replies = [one.reply for some in self._submitted.values() for one in some]
        replies += [one.reply for some in self._waiting.values() for one in some]
        replies += self._operations.values()
        self._submitted.clear()
        self._waiting.clear()
        self._operations.clear()
        for reply in replies:
            reply(failure)

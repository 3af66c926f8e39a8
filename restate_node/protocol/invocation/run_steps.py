"""Steps that a service executes itself (`ctx.run`), and whether one of them is open.

    Run 1 ─▶ result 1      Run 2 ─▶ …      the SDK suspends, and waits for 2

Only an attempt brings the result of a step. An invocation that is suspended until then waits for
itself: it never runs again, and an object's key stays locked. It makes no difference what else is
awaited. In "all of step 2 and a sleep" the sleep is not enough, and in "the first of step 2 and a
sleep" the step must have its chance. So such a suspension only ends the attempt, and the next
one executes the step.

SDKs do this when a step hangs, or takes longer than the inactivity timeout.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from contextlib import suppress
from typing import Protocol

from restate_node.protocol.invocation.await_points import notifications
from restate_node.types.execution.attempts import (
    ATTEMPT_FAILED,
    AttemptFailure,
    ErrorCode,
    MalformedMessage,
)
from restate_node.types.execution.journal import AwaitPoint, CompletionId, Entry, MessageType, Step


class StepCodec(Protocol):
    """Decodes the entries of steps. Its methods raise MalformedMessage."""

    def step_of(self, command: Entry) -> Step: ...

    def completion_of(self, notification: Entry) -> int: ...


def open_step(
    point: AwaitPoint, entries: Iterable[Entry], ended: Container[int], codec: StepCodec
) -> Step | None:
    """The first awaited step among the entries that has no result yet.

    A step also has a result if its completion id is in `ended`, the steps that this attempt has
    ended.
    """
    awaited = {
        identity.number for identity in notifications(point) if isinstance(identity, CompletionId)
    }
    if not awaited:
        return None
    still_open = open_steps(entries, ended, codec)
    return next((step for step in still_open if step.completion in awaited), None)


def open_steps(entries: Iterable[Entry], ended: Container[int], codec: StepCodec) -> list[Step]:
    """All steps without a result, in their order."""
    steps: dict[int, Step] = {}
    for entry in entries:
        if entry.kind == MessageType.RUN_COMMAND:
            with suppress(MalformedMessage):  # Data up to format 9 has unchecked steps.
                step = codec.step_of(entry)
                steps[step.completion] = step
        elif entry.kind == MessageType.RUN_COMPLETION:
            steps.pop(codec.completion_of(entry), None)
    return [step for step in steps.values() if step.completion not in ended]


def suspended_too_soon(step: Step) -> AttemptFailure:
    """The failure of an attempt that has suspended with an open step."""
    name = f" {step.name!r}" if step.name else ""
    return AttemptFailure(
        ATTEMPT_FAILED,
        f"the service suspended while its own step{name} was open; the next attempt executes it. "
        "If the step takes long, raise the inactivity timeout",
        related_command_name=step.name or None,
        related_command_type=MessageType.RUN_COMMAND,
        error_code=ErrorCode.ATTEMPT_FAILED,
    )

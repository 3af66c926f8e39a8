"""The decoded meaning of journal commands: what a partition must do for each.

The journal keeps an SDK's message in its original form (`types.execution.journal.Entry`). These
types contain what the server needs to know of it. Commands that are only recorded (Run, eager
reads, Input, custom commands of an SDK) mean `Nothing`.

The SDK chooses the `completion` numbers. The notification that completes the command contains the
same number.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from restate_node.types.execution.invocations import Header, Outcome, RawInvocationId
from restate_node.types.execution.journal import SignalIndex, SignalName


class _Meaning(msgspec.Struct, frozen=True):
    """Base of all meanings."""


class Nothing(_Meaning, frozen=True):
    """The command is only recorded."""


class Output(_Meaning, frozen=True):
    """The outcome of the handler."""

    outcome: Outcome


class SetState(_Meaning, frozen=True):
    name: str
    value: bytes


class ClearState(_Meaning, frozen=True):
    name: str


class ClearAllState(_Meaning, frozen=True):
    pass


class GetState(_Meaning, frozen=True):
    """Read a state entry that was not sent at the start."""

    name: str
    completion: int


class GetStateKeys(_Meaning, frozen=True):
    completion: int


class GetPromise(_Meaning, frozen=True):
    """Wait for a promise of the workflow."""

    name: str
    completion: int


class PeekPromise(_Meaning, frozen=True):
    name: str
    completion: int


class CompletePromise(_Meaning, frozen=True):
    name: str
    outcome: Outcome
    completion: int


class Sleep(_Meaning, frozen=True):
    wake_up_ms: int
    completion: int


class Call(_Meaning, frozen=True):
    """Call another handler. `completion` is None if the caller does not wait for the outcome."""

    service: str
    handler: str
    key: str
    argument: bytes
    headers: tuple[Header, ...]
    idempotency_key: str | None
    id_completion: int
    """The completion that receives the id of the new invocation."""
    completion: int | None
    start_at_ms: int | None = None
    scope: str | None = None
    limit_key: str | None = None


class SendSignal(_Meaning, frozen=True):
    """Send a signal to another invocation. With outcome None the signal has no value. Awakeables
    are completed the same way.
    """

    invocation: RawInvocationId
    signal: SignalIndex | SignalName
    outcome: Outcome | None


class WorkflowTarget(_Meaning, frozen=True):
    """The run of a workflow."""

    service: str
    key: str
    scope: str | None = None


class IdempotentTarget(_Meaning, frozen=True):
    """The invocation with this idempotency key. `key` is None for a service."""

    service: str
    key: str | None
    handler: str
    idempotency_key: str
    scope: str | None = None


OtherInvocation: TypeAlias = RawInvocationId | WorkflowTarget | IdempotentTarget


class Attach(_Meaning, frozen=True):
    """Get the outcome of another invocation. With `wait`, only after its end."""

    other: OtherInvocation
    completion: int
    wait: bool


Meaning: TypeAlias = (
    Nothing
    | Output
    | SetState
    | ClearState
    | ClearAllState
    | GetState
    | GetStateKeys
    | GetPromise
    | PeekPromise
    | CompletePromise
    | Sleep
    | Call
    | SendSignal
    | Attach
)

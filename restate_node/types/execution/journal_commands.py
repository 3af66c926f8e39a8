"""The decoded meaning of journal commands: what a partition must do for each.

The journal keeps an SDK's message in its original form (`types.execution.journal.Entry`). These
types contain what the server needs to know of it. Commands that are only recorded (Run, eager
reads, Input, custom commands of an SDK) mean `NoOp`.

The SDK chooses the `completion` numbers. The notification that completes the command contains the
same number.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from restate_node.types.execution.invocations import Header, Outcome, RawInvocationId
from restate_node.types.execution.journal import SignalIndex, SignalName


class _DecodedCommand(msgspec.Struct, frozen=True):
    """The base class of all decoded journal commands."""


class NoOp(_DecodedCommand, frozen=True):
    """The command is only recorded."""


class Output(_DecodedCommand, frozen=True):
    """The outcome of the handler."""

    outcome: Outcome


class SetState(_DecodedCommand, frozen=True):
    name: str
    value: bytes


class ClearState(_DecodedCommand, frozen=True):
    name: str


class ClearAllState(_DecodedCommand, frozen=True):
    pass


class GetState(_DecodedCommand, frozen=True):
    """Read a state entry that was not sent at the start."""

    name: str
    completion: int


class GetStateKeys(_DecodedCommand, frozen=True):
    completion: int


class GetPromise(_DecodedCommand, frozen=True):
    """Wait for a promise of the workflow."""

    name: str
    completion: int


class PeekPromise(_DecodedCommand, frozen=True):
    name: str
    completion: int


class CompletePromise(_DecodedCommand, frozen=True):
    name: str
    outcome: Outcome
    completion: int


class Sleep(_DecodedCommand, frozen=True):
    wake_up_ms: int
    completion: int


class Call(_DecodedCommand, frozen=True):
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


class SendSignal(_DecodedCommand, frozen=True):
    """Send a signal to another invocation. With outcome None the signal has no value. Awakeables
    are completed the same way.
    """

    invocation: RawInvocationId
    signal: SignalIndex | SignalName
    outcome: Outcome | None


class WorkflowTarget(_DecodedCommand, frozen=True):
    """Identifies the invocation of a workflow's `run` handler, by service, key and scope."""

    service: str
    key: str
    scope: str | None = None


class IdempotentTarget(_DecodedCommand, frozen=True):
    """The invocation with this idempotency key. `key` is None for a service."""

    service: str
    key: str | None
    handler: str
    idempotency_key: str
    scope: str | None = None


OtherInvocation: TypeAlias = RawInvocationId | WorkflowTarget | IdempotentTarget


class Attach(_DecodedCommand, frozen=True):
    """Get the outcome of another invocation. With `wait`, only after its end."""

    other: OtherInvocation
    completion: int
    wait: bool


Meaning: TypeAlias = (
    NoOp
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

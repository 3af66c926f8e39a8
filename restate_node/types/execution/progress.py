"""What a leader reports of an attempt: journal entries, the deployment, events, and the run's end.

These are the fields of `types.wal.AttemptProgress`, and as permanent as each command.
"""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec

from restate_node.types.execution.invocations import Failure, InvocationLimits, RawInvocationId
from restate_node.types.execution.journal import AwaitPoint
from restate_node.types.execution.targets import TargetKind
from restate_node.types.execution.trace_context import InvocationTrace


class Callee(msgspec.Struct, frozen=True, array_like=True):
    """The properties of a called handler. The caller's leader looks them up, because replicas may
    have different schemas.
    """

    invocation: RawInvocationId
    kind: TargetKind
    retention: InvocationLimits
    trace: InvocationTrace | None = None
    """The callee's place in its trace. Since format 2."""


class ProposedEntry(msgspec.Struct, frozen=True, array_like=True):
    """An entry that an attempt adds to the journal. `callee` is present with a Call."""

    kind: int
    payload: bytes
    callee: Callee | None = None
    is_scoped: bool = False
    """Whether the command names a scope, so that its record has format 2."""
    held_ms: int = 0
    """How long the leader held the command before it wrote the record. Since format 7."""


class PinnedDeployment(msgspec.Struct, frozen=True, array_like=True):
    """The deployment on which an invocation stays, and their common protocol version."""

    deployment: str
    protocol_version: int


class Completed(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """The handler has ended. Its Output entry contains the outcome."""


class Suspended(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The handler waits and does not run meanwhile. `entries_read` is the number of journal entries
    that its SDK has received. Repeatable signals among these entries do not satisfy `awaiting`.
    """

    awaiting: AwaitPoint
    entries_read: int = 0


class Failed(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The last attempt failed, and the invocation is not retried."""

    failure: Failure


class Paused(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The last attempt failed, and an operator decides how to continue."""


class BackingOff(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """An attempt in a scope failed, and its concurrency slots are freed until the retry.

    Since format 2.
    """

    until_ms: int
    retry_count: int
    failures: int
    """The number of consecutive failures without progress."""


class Postponed(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """No attempt of a postponed call has begun, so it frees its key and slots. Since format 14."""


class KindChanged(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """A call of an object has not begun, and its handler has another kind now. Since format 14."""

    kind: TargetKind


RunEnd: TypeAlias = Completed | Suspended | Failed | Paused | BackingOff | Postponed | KindChanged


class JournalEvent(msgspec.Struct, frozen=True, array_like=True):
    """An event for operators that is not part of the journal: `kind` and a JSON text."""

    kind: str
    content: str


COUNTS: Final = "Counts"
"""A `JournalEvent` of this kind adds no event. It has the `FailureCounts` of the last event. Since
format 4."""
RETRY_AT: Final = "RetryAt"
"""A `JournalEvent` of this kind adds no event. It has the time at which the retry of the last
failure is due, in milliseconds since 1970. Since format 10."""

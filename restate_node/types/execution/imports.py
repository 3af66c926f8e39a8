"""What an imported invocation had reached on its former server.

These are fields of `types.wal.ImportInvocation`, and as permanent as each command. They say who
waits for whom, so a partition applies a record without a message to another one.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated, TypeAlias

import msgspec

from restate_node.types.execution.invocations import Outcome, RawInvocationId
from restate_node.types.execution.journal import AwaitPoint
from restate_node.types.execution.progress import PinnedDeployment

_Count: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=(1 << 32) - 1)]
_UnixMs: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class _Part(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A struct that rejects unknown fields, as the commands do."""


class ImportedStage(IntEnum):
    """The stage of an imported invocation. Records contain these numbers."""

    SCHEDULED = 0
    QUEUED = 1
    """It has not begun, and joins the end of its queue."""
    RUNNING = 2
    SUSPENDED = 3
    PAUSED = 4
    COMPLETED = 5

    @property
    def is_in_flight(self) -> bool:
        """Whether it has begun and not ended. An exclusive handler then holds its object's key."""
        return ImportedStage.RUNNING <= self <= ImportedStage.PAUSED


class ImportedEntry(_Part, frozen=True, gc=False):
    """A journal entry, with the time at which it was added."""

    kind: Annotated[int, msgspec.Meta(ge=0, le=0xFFFF)]
    payload: bytes
    at_ms: _UnixMs


class ImportedWaiter(_Part, frozen=True):
    """An invocation that has attached to the imported one, or has called it with its key."""

    invocation: RawInvocationId
    completion: _Count
    is_call: bool
    waiter_seed: int


class ImportedStatus(_Part, frozen=True):
    """All of an imported invocation that neither its call nor its journal has."""

    stage: ImportedStage
    modified_at_ms: _UnixMs
    commands: _Count
    """How many of the journal's entries are commands."""
    running_at_ms: _UnixMs | None = None
    completed_at_ms: _UnixMs | None = None
    pinned: PinnedDeployment | None = None
    outcome: Outcome | None = None
    awaiting: AwaitPoint | None = None
    """What a suspended invocation waits for. Its journal does not satisfy that."""
    waiters: tuple[ImportedWaiter, ...] = ()
    sleeps: tuple[tuple[_Count, _UnixMs], ...] = ()
    """The completion id and the end of each open sleep."""
    promises: tuple[tuple[_Count, str], ...] = ()
    """The completion id and the name of each promise that it waits for."""
    is_queue_paused: bool = False

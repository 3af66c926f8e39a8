"""The requests with which an admin node checks an invocation against other code, and moves it.

    ReadJournal              return the journal, with all else that a replay needs
    MoveInvocation           pin the invocation to another deployment, if it is still as it was read
    PauseStrandedInvocation  pause it, because it cannot move and its deployment has no worker

All go to the leader of the partition, and may be repeated.
"""

from __future__ import annotations

import msgspec

from restate_node.types.execution.incidents import RECONCILER, StrandedReason
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.large_values import LargeValue
from restate_node.types.execution.replays import Journal
from restate_node.types.ids import PartitionId
from restate_node.types.wal import RepinTarget


class ReadJournal(msgspec.Struct, frozen=True, array_like=True):
    """Return the entries from `start` on, as many as fit into one answer."""

    partition: PartitionId
    invocation: RawInvocationId
    start: int = 0


class JournalPage(msgspec.Struct, frozen=True, array_like=True):
    """The answer to ReadJournal. `journal` has the entries that were read. It is None if the
    invocation is unknown, or its journal is no longer kept.
    """

    journal: Journal | None
    length: int = 0
    """The number of entries in the whole journal."""
    large: tuple[LargeValue, ...] = ()
    """The values to which these entries refer."""


class MoveInvocation(msgspec.Struct, frozen=True, array_like=True):
    """Pin an invocation to another deployment.

    The answer is `ControlReply`: DONE, ALREADY, NOT_FOUND, NOT_RUNNING, CHANGED, or PIN_FIXED while
    an attempt may be executing a step.
    """

    partition: PartitionId
    change: RepinTarget


class PauseStrandedInvocation(msgspec.Struct, frozen=True, array_like=True):
    """Pause an invocation whose deployment has no worker.

    The answer is `ControlReply`: DONE, ALREADY, NOT_FOUND, NOT_RUNNING, CHANGED if it has moved, or
    PIN_FIXED while a worker runs it.
    """

    partition: PartitionId
    change: StrandedReason
    by: str = RECONCILER
    """Who pauses the invocation. A name other than the default makes it a `wal.PauseIncompatible`,
    which also ends an attempt."""

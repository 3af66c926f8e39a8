"""Restarts a call that has ended, from its input or from the middle of its journal.

    0 Input  1 Run  2 →Run  3 Call  4 →Id  5 Sleep  6 →Call  7 Run  8 →Run  9 Output
    └───────────── from=4 ───────────┘           └ kept as well: it answers 3
    The sleep and everything after it are executed again.

The new invocation does not repeat the kept entries: their calls were made, and their state was
written. So each of them must have its result, because no result is sent to the new invocation
later. It also keeps the random seed, because the handler derives from it the ids and values in the
journal. But its invocation id is new. So entries that depend on the former id, above all
awakeables, do not match when they are replayed.

A workflow runs once for each key, so it needs a new key: see `workflow_restart`.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from restate_node.protocol.partition.commands.invoke import begin
from restate_node.protocol.partition.invocation_table import InvocationRecord, read_invocation
from restate_node.protocol.partition.journal_table import JournalRow, journal_of
from restate_node.protocol.partition.machine import Machine
from restate_node.types.execution.invocations import (
    Invocation,
    Origin,
    RawInvocationId,
    partition_key_of_id,
)
from restate_node.types.execution.journal import CompletionId, is_command, is_notification
from restate_node.types.execution.targets import TargetKind
from restate_node.types.messages.invocations import ControlStatus
from restate_node.types.wal import Operate, Pinned


def restart(machine: Machine, command: Operate, record: InvocationRecord) -> ControlStatus:
    """Make the same call again, with a new id in the same partition. `record` has ended."""
    new = command.new_invocation
    if new is None or not _may_restart(command.invocation, record, new):
        return ControlStatus.UNSUPPORTED
    if read_invocation(machine.rows, new) is not None:
        return ControlStatus.DONE  # A retry after a lost answer.
    kept = kept_journal(machine, command, record)
    if isinstance(kept, ControlStatus):
        return kept
    begin(machine, call_again(machine, command, record, new), kept, pin_of(command, record))
    return ControlStatus.DONE


def kept_journal(
    machine: Machine, command: Operate, record: InvocationRecord
) -> list[JournalRow] | ControlStatus:
    """The entries with which the new invocation begins, or why the restart is refused."""
    length, rest = command.copy_entries, journal_of(machine.rows, command.invocation)
    beginning = list(islice(rest, max(0, min(length, record.entries)) + 1))
    if not beginning:
        return ControlStatus.JOURNAL_MISSING
    if length and record.pinned is None:
        return ControlStatus.UNSUPPORTED
    if length and command.deployment is None:
        return ControlStatus.NOT_COMPLETED  # It had not ended when the API chose the deployment.
    kept = _kept(machine, beginning, rest) if len(beginning) > length else None
    return ControlStatus.PREFIX_OPEN if kept is None else kept


def _may_restart(
    invocation: RawInvocationId, record: InvocationRecord, new: RawInvocationId
) -> bool:
    """Not a workflow, which runs once. And the new id must belong to this partition."""
    is_neighbor = partition_key_of_id(new) == partition_key_of_id(invocation)
    return is_neighbor and record.target.kind is not TargetKind.WORKFLOW_RUN


def call_again(
    machine: Machine, command: Operate, record: InvocationRecord, new: RawInvocationId
) -> Invocation:
    """The call of the new invocation. Its argument and headers are in the kept journal."""
    seed = record.random_seed if command.copy_entries else int.from_bytes(new[-8:], "big")
    return Invocation(
        new,
        record.target,
        b"",
        origin=Origin.RESTART_AS_NEW,
        retention=record.retention,
        created_at_ms=machine.now_ms,
        random_seed=seed,
        restarted_from=command.invocation,
        limit_key=record.limit_key,
    )


def pin_of(command: Operate, record: InvocationRecord) -> Pinned | None:
    """Only a deployment with the same protocol version can read the journal."""
    version = command.protocol_version
    if command.copy_entries and record.pinned is not None:
        version = record.pinned.protocol_version
    if command.deployment is None or version is None:
        return None
    return Pinned(command.deployment, version)


def _kept(
    machine: Machine, beginning: list[JournalRow], rest: Iterator[JournalRow]
) -> list[JournalRow] | None:
    """The beginning of a journal, and its completions from the rest. None if some are missing."""
    kept, codec, open_ids = list(beginning), machine.codec, set[int]()
    for row in kept:
        if is_command(row.entry.kind):
            open_ids.update(codec.completions(row.entry))
        elif isinstance(answered := codec.notification_id(row.entry), CompletionId):
            open_ids.discard(answered.number)
    for row in rest:
        if not open_ids:
            break
        if not is_notification(row.entry.kind):
            continue
        identity = codec.notification_id(row.entry)
        if isinstance(identity, CompletionId) and identity.number in open_ids:
            open_ids.remove(identity.number)
            kept.append(row)
    return None if open_ids else kept

"""Answers `ReadJournal`: a journal in parts, each of which is read in one turn of the loop."""

from __future__ import annotations

from typing import Final

from restate_node.protocol.invocation.await_points import (
    NotificationState,
    is_runnable,
    notifications,
    still_awaited,
)
from restate_node.protocol.partition.invocations.incidents import is_event
from restate_node.protocol.partition.invocations.journal_events import (
    failure_of_pause,
    last_transient_error,
    present_failure,
)
from restate_node.protocol.partition.invocations.lifecycle import arrivals
from restate_node.protocol.partition.invocations.operations import paused_by
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord, find_invocation
from restate_node.protocol.partition.rows.journal_table import read_entry, read_notification
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.protocol.partition.rows.value_table import large_value_in
from restate_node.protocol.partition.rows.wait_table import read_wait
from restate_node.roles.worker.invoker.attempt import Attempt
from restate_node.roles.worker.invoker.run import InvocationRun
from restate_node.types.execution.invocations import Failure, RawInvocationId
from restate_node.types.execution.journal import AwaitPoint, Entry
from restate_node.types.execution.replays import Journal, LastWait
from restate_node.types.messages.journals import JournalPage, ReadJournal
from restate_node.wire import journal_codec

ENTRIES_MAX: Final = 256
PART_BYTES: Final = 256 * 1024
"""A part ends with the entry that exceeds this size."""


def read_part(
    tables: TableReader, request: ReadJournal, run: InvocationRun | None, *, runs_step: bool
) -> JournalPage:
    """Read one page of a journal, from entry `request.start` on. Raises CorruptTable.

    Only the last page says what the invocation waits for, because that costs a look-up for each
    call of a fan-out.
    """
    invocation = request.invocation
    record = find_invocation(tables, invocation)
    if record is None or not record.entries:
        return JournalPage(None)
    entries: list[Entry] = []
    size_bytes = 0
    for index in range(request.start, min(record.entries, request.start + ENTRIES_MAX)):
        entry = read_entry(tables, invocation, index)
        assert entry is not None, "a journal has the entries that its record counts"
        entries.append(entry)
        size_bytes += len(entry.payload)
        if size_bytes > PART_BYTES:
            break
    pinned, is_last = record.pinned, request.start + len(entries) >= record.entries
    journal = Journal(
        invocation,
        record.target,
        record.random_seed,
        tuple(entries),
        None if pinned is None else pinned.deployment,
        None if pinned is None else pinned.protocol_version,
        record.idempotency_key,
        record.limit_key,
        _is_failing(tables, invocation, record),
        paused_by(record),
        _awaited(tables, invocation, record, run and run.attempt) if is_last else None,
        _last_wait(tables, invocation, record, run) if is_last else None,
        is_event(invocation, record),
        runs_step,
    )
    large = (large_value_in(tables, entry.payload) for entry in entries)
    return JournalPage(journal, record.entries, tuple(filter(None, large)))


def _awaited(
    tables: TableReader,
    invocation: RawInvocationId,
    record: InvocationRecord,
    attempt: Attempt | None,
) -> AwaitPoint | None:
    point = read_wait(tables, invocation, record) if record.stage is Stage.SUSPENDED else None
    entries_read = record.entries_read
    if attempt is not None and attempt.machine.is_idle:
        point, entries_read = attempt.machine.awaiting, attempt.machine.entries_read
    known = arrivals(tables, journal_codec, invocation, entries_read)
    return None if point is None or is_runnable(point, known) else still_awaited(point, known)


def _last_wait(
    tables: TableReader,
    invocation: RawInvocationId,
    record: InvocationRecord,
    run: InvocationRun | None,
) -> LastWait | None:
    point, entries_read = read_wait(tables, invocation, record), record.entries_read
    if run is not None and run.machine.last_wait is not None:
        point, entries_read = run.machine.last_wait.awaiting, run.machine.last_wait.entries_read
    if point is None:
        return None
    known = arrivals(tables, journal_codec, invocation, entries_read)
    arrived = (one for one in notifications(point) if known(one) is not NotificationState.PENDING)
    indexes = (read_notification(tables, invocation, one) for one in arrived)
    return LastWait(point, tuple(index for index in indexes if index is not None))


def _is_failing(tables: TableReader, invocation: RawInvocationId, record: InvocationRecord) -> bool:
    match record.stage:
        case Stage.COMPLETED:
            return isinstance(record.outcome, Failure)
        case Stage.PAUSED:
            before = record.with_(events=max(0, record.events - 1))
            failure = failure_of_pause(tables, invocation, record)
            return (failure or last_transient_error(tables, invocation, before)) is not None
        case Stage.INVOKED | Stage.READY:
            return present_failure(tables, invocation, record) is not None
        case _:
            return False

"""Says whether an invocation was killed or cancelled, whatever words its error has.

While an invocation is open, the cancel signal in its journal is that fact. A journal may be deleted
before the record, so `lifecycle` copies the fact into the record of an invocation that fails.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import astuple

from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.invocations.operations import operations_of
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import ExtendedRecord, InvocationRecord
from restate_node.protocol.partition.rows.journal_table import read_entry, read_notification
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.types.data_format import Feature
from restate_node.types.execution.invocations import (
    CANCELLED,
    KILLED,
    STOP_TEXTS,
    Failure,
    RawInvocationId,
    TerminationKind,
)
from restate_node.types.execution.journal import CANCEL_SIGNAL, MessageType, SignalIndex
from restate_node.types.messages.invocations import ControlAction

_CANCELLATION: Final = SignalIndex(CANCEL_SIGNAL)


def stop_of(
    rows: TableReader, invocation: RawInvocationId, record: InvocationRecord
) -> TerminationKind | None:
    """Whether the invocation was killed or cancelled, or is being cancelled.

    None if neither applies, or if it has succeeded nevertheless.
    """
    if record.stage is not Stage.COMPLETED:
        return _of_signals(rows, invocation, record)
    if not isinstance(record.outcome, Failure):
        return None
    if isinstance(record, ExtendedRecord):
        return record.stop
    return _of_unmarked(rows, invocation, record, record.outcome)


def marked(
    rows: TableReader, invocation: RawInvocationId, record: InvocationRecord
) -> ExtendedRecord:
    """Convert the record to an `ExtendedRecord` (format 5), which also stores whether the
    invocation was killed or cancelled.
    """
    if isinstance(record, ExtendedRecord):
        return record
    return ExtendedRecord(*astuple(record), stop=stop_of(rows, invocation, record))


def ended_by(
    context: ApplyContext,
    invocation: RawInvocationId,
    record: InvocationRecord,
    stop: TerminationKind,
) -> InvocationRecord:
    """Note in the invocation's record that it is killed or cancelled, if the format allows."""
    if not context.has(Feature.STOPS):
        return record
    return marked(context.rows, invocation, record).with_(stop=stop)


def with_final_stop(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord, failure: Failure
) -> InvocationRecord:
    """Note in the record of a failing invocation whether a cancellation has caused the failure.

    If the code is 409 but there was no cancellation, the record says so explicitly. Otherwise the
    failure could be mistaken for a cancellation.
    """
    if not context.has(Feature.STOPS):
        return record
    if isinstance(record, ExtendedRecord) and record.stop is not None:
        return record
    stop = _of_signals(context.rows, invocation, record)
    if stop is None and failure.code != CANCELLED.code:
        return record
    return marked(context.rows, invocation, record).with_(stop=stop)


def _of_signals(
    rows: TableReader, invocation: RawInvocationId, record: InvocationRecord
) -> TerminationKind | None:
    has_any = record.entries > record.commands
    is_cancelled = has_any and read_notification(rows, invocation, _CANCELLATION) is not None
    return TerminationKind.CANCELLED if is_cancelled else None


def _of_unmarked(
    rows: TableReader, invocation: RawInvocationId, record: InvocationRecord, failure: Failure
) -> TerminationKind | None:
    """Infer whether an invocation was killed or cancelled, for a record older than format 5.

    The journal decides. The text of the failure is used only if the journal is gone.
    """
    if record.entries:
        last = read_entry(rows, invocation, record.entries - 1) if failure == KILLED else None
        if last is not None and last.kind != MessageType.OUTPUT_COMMAND:
            return TerminationKind.KILLED
        return _of_signals(rows, invocation, record)
    if failure == KILLED:
        return TerminationKind.KILLED
    has_words = failure.code == CANCELLED.code and failure.message in STOP_TEXTS
    is_noted = any(one.control is ControlAction.CANCEL for one in operations_of(record))
    return TerminationKind.CANCELLED if has_words or is_noted else None

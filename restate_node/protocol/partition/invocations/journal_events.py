"""The journal events that the state machine writes when it pauses an invocation.

The event also contains the last failure, which the invoker has recorded. So operators can later
read from any leader why a paused invocation made no progress.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec
from msgspec.structs import replace

from restate_node.protocol.partition.rows.invocation_table import InvocationRecord
from restate_node.protocol.partition.rows.journal_table import (
    CountedEvent,
    EventRecord,
    read_event,
    write_event,
)
from restate_node.protocol.partition.rows.tables import CorruptTable, Mutation, TableReader
from restate_node.types.execution.attempts import ATTEMPT_FAILED, ErrorCode, FailureCounts
from restate_node.types.execution.invocations import RawInvocationId, id_text

TRANSIENT_ERROR: Final = "TransientError"
PAUSED: Final = "Paused"
KIND: Final = "ty"
LAST_FAILURE: Final = "last_failure"
RETRY_TIME: Final = "retry_at_ms"


def last_event(
    tables: TableReader, invocation: RawInvocationId, record: InvocationRecord
) -> CountedEvent | None:
    """The newest event of the invocation, if it has any."""
    return read_event(tables, invocation, record.events - 1) if record.events else None


def paused_by_hand(
    tables: TableReader, invocation: RawInvocationId, record: InvocationRecord, now_ms: int
) -> EventRecord:
    """The journal event for an operator's pause.

    It includes the last failure, unless the handler has made progress since.
    """
    last = last_event(tables, invocation, record)
    content: dict[str, Any] = {KIND: PAUSED}
    after_index = record.entries - 1
    if last is not None and last.kind == TRANSIENT_ERROR and last.after_index == after_index:
        failure = _content(invocation, last)
        del failure[KIND]
        failure.pop(RETRY_TIME, None)
        content[LAST_FAILURE] = failure
    return EventRecord(after_index, now_ms, PAUSED, msgspec.json.encode(content).decode())


def paused_as_stranded(
    record: InvocationRecord, reason: str, now_ms: int, code: ErrorCode
) -> tuple[EventRecord, EventRecord]:
    """The events for an invocation without a worker: a failure and a pause."""
    failure = {
        "error_code": ATTEMPT_FAILED,
        "error_message": reason,
        "restate_doc_error_code": code.value,
    }

    def event(kind: str, content: dict[str, Any]) -> EventRecord:
        text = msgspec.json.encode({KIND: kind, **content}).decode()
        return EventRecord(record.entries - 1, now_ms, kind, text)

    return event(TRANSIENT_ERROR, failure), event(PAUSED, {LAST_FAILURE: failure})


def failure_of_pause(
    tables: TableReader, invocation: RawInvocationId, record: InvocationRecord
) -> dict[str, Any] | None:
    """The failure that is recorded in a paused invocation's pause event, or None."""
    last = last_event(tables, invocation, record)
    if last is None or last.kind != PAUSED:
        return None
    if _is_overcome(counts_before_pause(tables, invocation, record)):
        return None
    return _content(invocation, last).get(LAST_FAILURE)


def counts_before_pause(
    tables: TableReader, invocation: RawInvocationId, record: InvocationRecord
) -> FailureCounts | None:
    """The failure counts of a paused invocation, from the event before its pause."""
    return failure_counts(tables, invocation, record.with_(events=max(0, record.events - 1)))


def present_failure(
    tables: TableReader, invocation: RawInvocationId, record: InvocationRecord
) -> dict[str, Any] | None:
    """The last failed attempt, unless the handler has got further since."""
    if _is_overcome(failure_counts(tables, invocation, record)):
        return None
    return last_transient_error(tables, invocation, record)


def _is_overcome(counts: FailureCounts | None) -> bool:
    return counts is not None and counts.since_entry == 0


def last_transient_error(
    tables: TableReader, invocation: RawInvocationId, record: InvocationRecord
) -> dict[str, Any] | None:
    """The content of the invocation's last journal event, if it records a failed attempt."""
    last = last_event(tables, invocation, record)
    return _content(invocation, last) if last and last.kind == TRANSIENT_ERROR else None


def write_retry_time(
    tables: TableReader, invocation: RawInvocationId, record: InvocationRecord, at_ms: int | None
) -> tuple[Mutation, ...]:
    """Store the due time of the retry in the last failure's event. None makes it due now."""
    last = last_event(tables, invocation, record)
    if last is None or last.kind != TRANSIENT_ERROR:
        return ()
    content = _content(invocation, last)
    if content.pop(RETRY_TIME, None) == at_ms:
        return ()
    text = msgspec.json.encode(content if at_ms is None else content | {RETRY_TIME: at_ms})
    return (write_event(invocation, record.events - 1, replace(last, content=text.decode())),)


def wait_before_stranding(
    tables: TableReader, invocation: RawInvocationId, record: InvocationRecord, now_ms: int
) -> CountedEvent | None:
    """The failed attempt whose retry was pending when the invocation was paused as stranded.

    Stranded means that no worker can run it. The result is None if there is no such attempt, or its
    retry is due by `now_ms`. The last two events are skipped, because they come from
    `paused_as_stranded`.
    """
    event = last_event(tables, invocation, record.with_(events=max(0, record.events - 2)))
    if event is None or event.kind != TRANSIENT_ERROR:
        return None
    return event if _content(invocation, event).get(RETRY_TIME, 0) > now_ms else None


def failure_counts(
    tables: TableReader, invocation: RawInvocationId, record: InvocationRecord
) -> FailureCounts | None:
    """The failure counts in the invocation's last journal event, or None if it has none."""
    last = last_event(tables, invocation, record)
    return None if last is None else last.counts


def _content(invocation: RawInvocationId, event: EventRecord) -> dict[str, Any]:
    try:
        return msgspec.json.decode(event.content, type=dict[str, Any])
    except msgspec.MsgspecError as error:
        raise CorruptTable(f"malformed event of {id_text(invocation)}: {error}") from None

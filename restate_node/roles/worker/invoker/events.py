"""Builds journal events, which tell people why an attempt has failed or an invocation is paused.

Their JSON is what Restate's tools read from `sys_journal_events`.
"""

from __future__ import annotations

from typing import Any

import msgspec

from restate_node.protocol.partition.invocations.journal_events import (
    KIND,
    LAST_FAILURE,
    PAUSED,
    TRANSIENT_ERROR,
)
from restate_node.types.execution.attempts import AttemptFailure, ErrorCode, FailureCounts
from restate_node.types.execution.progress import COUNTS, RETRY_AT, JournalEvent
from restate_node.types.execution.step_codes import both_ends
from restate_node.wire.journal_rendering import command_type

TEXT_MAX = 4096


def transient_error(failure: AttemptFailure) -> JournalEvent:
    """The event for a failed attempt, which another one may follow."""
    return JournalEvent(TRANSIENT_ERROR, _json(TRANSIENT_ERROR, describe_failure(failure)))


def new_counts(counts: FailureCounts) -> JournalEvent:
    """The event that updates the counts of the last failure."""
    return JournalEvent(COUNTS, msgspec.json.encode(counts).decode())


def retry_at(at_ms: int) -> JournalEvent:
    """The event that stores the due time of a retry. It MUST be the last event of its report."""
    return JournalEvent(RETRY_AT, str(at_ms))


def paused(failure: AttemptFailure | None) -> JournalEvent:
    """The event for a pause of the invocation. `failure` is that of its last attempt, if that has
    failed.
    """
    content = {} if failure is None else {LAST_FAILURE: describe_failure(failure)}
    return JournalEvent(PAUSED, _json(PAUSED, content))


def describe_failure(failure: AttemptFailure) -> dict[str, Any]:
    """The fields of a failure, in these events and in SQL."""
    kind = failure.related_command_type
    content: dict[str, Any] = {
        "error_code": failure.code,
        "error_message": failure.message[:TEXT_MAX],
        "error_stacktrace": both_ends(failure.stacktrace, TEXT_MAX) or None,
        "restate_doc_error_code": failure.error_code.value,
        "related_command_index": failure.related_command_index,
        "related_command_name": failure.related_command_name,
        "related_command_type": None if kind is None else command_type(kind),
        "crash_suspicion": failure.suspicion or None,
    }
    return {name: value for name, value in content.items() if value is not None}


def failure_of_event(content: dict[str, Any]) -> AttemptFailure:
    """Rebuild a failure from the fields of `describe_failure`, without the type of its command."""
    return AttemptFailure(
        content["error_code"],
        content["error_message"],
        stacktrace=content.get("error_stacktrace", ""),
        related_command_index=content.get("related_command_index"),
        related_command_name=content.get("related_command_name"),
        error_code=ErrorCode(content["restate_doc_error_code"]),
        suspicion=content.get("crash_suspicion", 0),
    )


def _json(kind: str, content: dict[str, Any]) -> str:
    return msgspec.json.encode({KIND: kind, **content}).decode()

"""Announces that a run has paused or failed its invocation.

    last report of a run ─▶ Incident ─┬▶ effect: the leader logs and counts it
                                      └▶ event for the hook: a call, in the same transaction

The event is a message like any call between partitions, so it arrives exactly once. Operators
do not end a run by a report, so what they kill or pause causes no incident.

Used by `protocol.partition.commands.progress`. The leader names the hook (`invoker.hooks`).
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import msgspec

from restate_node.protocol.partition.invocation_table import InvocationRecord
from restate_node.protocol.partition.journal_events import (
    failure_counts,
    last_transient_error,
)
from restate_node.protocol.partition.journal_table import read_entry, read_notification
from restate_node.protocol.partition.machine import Machine
from restate_node.types.execution.attempts import ATTEMPT_FAILED, NO_FAILURES
from restate_node.types.execution.incidents import MESSAGE_CHARACTERS_MAX, Incident
from restate_node.types.execution.invocations import (
    CANCELLED,
    Caller,
    Failure,
    Header,
    Invocation,
    Origin,
    RawInvocationId,
    id_text,
    partition_key_of_id,
)
from restate_node.types.execution.journal import (
    CANCEL_SIGNAL,
    CompletionId,
    Entry,
    SignalIndex,
    is_notification,
)
from restate_node.types.execution.journal_commands import Call
from restate_node.types.wal import (
    AttemptProgress,
    AttemptProgressWithHook,
    Failed,
    Hook,
    Invoke,
    Paused,
)

ENTRIES_SEARCHED_MAX: Final = 64
"""The step that failed is looked for among the last entries of the journal."""
STEP_CHARACTERS_MAX: Final = 256
_HEADERS: Final = (Header("content-type", "application/json"),)


class _Cause(NamedTuple):
    failure: Failure
    step: str | None
    attempts: int


def announce(machine: Machine, report: AttemptProgress, record: InvocationRecord) -> None:
    """The report pauses or fails the invocation. `record` has its entries and events."""
    invocation, is_paused = report.invocation, isinstance(report.end, Paused)
    if isinstance(report.end, Paused | Failed):
        cause = _of_attempts(machine, invocation, record, report.end)
    elif (cause := _of_handler(machine, invocation, record)) is None:
        return
    incident = Incident(
        id_text(invocation),
        str(record.target),
        record.target.service,
        record.target.scope,
        "paused" if is_paused else "failed",
        cause.failure.code,
        cause.failure.message[:MESSAGE_CHARACTERS_MAX],
        cause.step[:STEP_CHARACTERS_MAX] if cause.step else None,
        cause.attempts,
        None if record.caller is None else id_text(record.caller.invocation),
    )
    machine.effects.append(incident)
    hook = report.hook if isinstance(report, AttemptProgressWithHook) else None
    if hook is not None and is_for_hook(record, is_paused=is_paused):
        _send_event(machine, hook, Caller(invocation, record.target), incident)


def is_for_hook(record: InvocationRecord, *, is_paused: bool) -> bool:
    """Not if a hook has caused the call, which could go on forever. Nor if a handler receives the
    failure: then one error would be reported for each call of a chain.
    """
    is_awaited = record.caller is not None and record.caller.completion is not None
    is_received = is_awaited or any(waiter.is_call for waiter in record.waiters)
    return record.origin is not Origin.HOOK and (is_paused or not is_received)


def _send_event(machine: Machine, hook: Hook, source: Caller, incident: Incident) -> None:
    event = Invocation(
        hook.invocation,
        hook.target,
        msgspec.json.encode(incident),
        _HEADERS,
        Origin.HOOK,
        source,
        retention=hook.retention,
        created_at_ms=machine.now_ms,
        random_seed=int.from_bytes(hook.invocation[-8:], "big"),
    )
    machine.send(partition_key_of_id(hook.invocation), Invoke(event))


def _of_attempts(
    machine: Machine, invocation: RawInvocationId, record: InvocationRecord, end: Paused | Failed
) -> _Cause:
    """The last failed attempt. Its event is the last one, or precedes that of the pause."""
    if isinstance(end, Paused):
        record = record.with_(events=max(0, record.events - 1))
    last: dict[str, Any] = last_transient_error(machine.rows, invocation, record) or {}
    failure = Failure(last.get("error_code", ATTEMPT_FAILED), last.get("error_message", ""))
    counts = failure_counts(machine.rows, invocation, record) or NO_FAILURES
    return _Cause(
        end.failure if isinstance(end, Failed) else failure,
        last.get("related_command_name"),
        max(1, counts.attempts),
    )


def _of_handler(
    machine: Machine, invocation: RawInvocationId, record: InvocationRecord
) -> _Cause | None:
    """The handler's terminal error. None if that is its answer to a cancellation."""
    failure = record.outcome
    assert isinstance(failure, Failure), "a handler that succeeds causes no incident"
    cancellation = read_notification(machine.rows, invocation, SignalIndex(CANCEL_SIGNAL))
    if cancellation is not None and failure.code == CANCELLED.code:
        return None
    step, attempts = _failed_step(machine, invocation, record), 1
    last = last_transient_error(machine.rows, invocation, record)
    if last is not None and (last.get("related_command_name") or None) == step:
        attempts += (failure_counts(machine.rows, invocation, record) or NO_FAILURES).in_step
    return _Cause(failure, step, attempts)


def _failed_step(
    machine: Machine, invocation: RawInvocationId, record: InvocationRecord
) -> str | None:
    """The name of the command with the last failed completion."""
    codec, failed = machine.codec, None
    for index in reversed(range(record.entries)[-ENTRIES_SEARCHED_MAX:]):
        entry = read_entry(machine.rows, invocation, index)
        assert entry is not None, "a journal has the entries that its record counts"
        if not is_notification(entry.kind):
            if failed is not None and failed in codec.completions(entry):
                return _name_of(machine, entry)
        elif failed is None and isinstance(codec.outcome(entry), Failure):
            identity = codec.notification_id(entry)
            failed = identity.number if isinstance(identity, CompletionId) else None
    return None


def _name_of(machine: Machine, command: Entry) -> str | None:
    if name := machine.codec.command_name(command):
        return name
    meaning = machine.codec.meaning(command)
    return f"{meaning.service}/{meaning.handler}" if isinstance(meaning, Call) else None

"""Announces an incident: an invocation has failed, or was paused after failed attempts.

    last report of a run ─▶ Incident ─┬▶ effect: the leader logs and counts it
                                      └▶ event for the hook: a call, in the same transaction

A chain of calls sends one event. So the event of a failed callee first goes to its caller:

    the caller has ended already                ─▶ the event is sent
    it succeeds, or fails and has its own hook  ─▶ the event is dropped
    it fails and has no hook                    ─▶ the event is its own

The event is a message like any call between partitions, so it arrives exactly once. Operators
do not end a run by a report, so what they kill or pause causes no incident.

Used by the commands `progress` and `repin`. The leader names the hook (`invoker.hooks`).
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec

from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.invocations.journal_events import (
    failure_counts,
    last_transient_error,
)
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import (
    InvocationRecord,
    Waiter,
    read_invocation,
)
from restate_node.protocol.partition.rows.journal_table import (
    read_entry,
    read_notification,
    read_passed_event,
    write_passed_event,
)
from restate_node.protocol.partition.rows.tables import read_format
from restate_node.types.data_format import Feature
from restate_node.types.execution.attempts import ATTEMPT_FAILED, NO_FAILURES, MalformedMessage
from restate_node.types.execution.incidents import MESSAGE_CHARACTERS_MAX, Incident, IncidentStatus
from restate_node.types.execution.invocations import (
    CANCELLED,
    AnyCaller,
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
from restate_node.types.execution.progress import Failed, Paused
from restate_node.types.wal import (
    AnnounceTimeout,
    AttemptProgress,
    AttemptProgressWithHook,
    Hook,
    Invoke,
    PropagateEvent,
)

ENTRIES_SEARCHED_MAX: Final = 64
"""The step that failed is looked for among the last entries of the journal."""
STEP_CHARACTERS_MAX: Final = 256
EVENT_HEADERS: Final = (Header("content-type", "application/json"),)


class _Cause(NamedTuple):
    failure: Failure
    step: str | None
    attempts: int


def announce(context: ApplyContext, report: AttemptProgress, record: InvocationRecord) -> None:
    """Announce the incident when a progress report pauses or fails the invocation.

    `record` already includes the report's entries and events.
    """
    invocation, is_paused = report.invocation, isinstance(report.end, Paused)
    if isinstance(report.end, Paused | Failed):
        cause = _of_attempts(context, invocation, record, report.end)
    elif (cause := _of_handler(context, invocation, record)) is None:
        return
    incident = _incident(invocation, record, "paused" if is_paused else "failed", cause)
    context.effects.append(incident)
    if (event := _event_for(context, report, record, incident)) is None:
        return
    if is_paused or (caller := _receiver_of_failure(record)) is None:
        _send(context, event)
    elif read_format(context.rows, context.partition.id) >= Feature.PASSED_EVENTS.since:
        passed = PropagateEvent(caller.invocation, caller.waiter_seed, event)
        context.send(partition_key_of_id(caller.invocation), passed)


def announce_timeout(context: ApplyContext, command: AnnounceTimeout) -> None:
    """Tell the failure hook that an attempt has timed out. The invocation continues."""
    invocation = command.invocation
    record = read_invocation(context.rows, invocation)
    if record is not None and record.run == command.run and is_for_hook(record):
        cause = _of_attempts(context, invocation, record, None)
        incident = _incident(invocation, record, "timed-out", cause)
        _send(context, _call_of(context, command.hook, invocation, record, incident))


def take_passed_event(context: ApplyContext, command: PropagateEvent) -> None:
    """Store a failed callee's hook event until its caller ends.

    If the caller has ended already, the event is sent now.
    """
    record = read_invocation(context.rows, command.caller)
    if (
        record is None
        or record.stage is Stage.COMPLETED
        or command.caller_seed not in (None, record.waiter_seed)
    ):
        _send(context, command.event)
    else:
        context.put(write_passed_event(command.caller, command.event))


def is_for_hook(record: InvocationRecord) -> bool:
    """Whether the invocation may cause an event for a failure hook.

    An invocation that a hook has caused may not, because the events could loop forever.
    """
    return record.origin is not Origin.HOOK


def _incident(
    invocation: RawInvocationId, record: InvocationRecord, status: IncidentStatus, cause: _Cause
) -> Incident:
    return Incident(
        id_text(invocation),
        str(record.target),
        record.target.service,
        record.target.scope,
        status,
        cause.failure.code,
        cause.failure.message[:MESSAGE_CHARACTERS_MAX],
        cause.step[:STEP_CHARACTERS_MAX] if cause.step else None,
        cause.attempts,
        None if record.caller is None else id_text(record.caller.invocation),
    )


def _event_for(
    context: ApplyContext, report: AttemptProgress, record: InvocationRecord, incident: Incident
) -> Invocation | None:
    """The hook event to send for this incident, or None.

    Normally it goes to the invocation's own hook. If the invocation has failed and has no hook, it
    is the event that a failed callee has passed up.
    """
    hook = report.hook if isinstance(report, AttemptProgressWithHook) else None
    if hook is None or not is_for_hook(record):
        is_failure = incident.status == "failed"
        return read_passed_event(context.rows, report.invocation) if is_failure else None
    return _call_of(context, hook, report.invocation, record, incident)


def _call_of(
    context: ApplyContext,
    hook: Hook,
    invocation: RawInvocationId,
    record: InvocationRecord,
    incident: Incident,
) -> Invocation:
    return Invocation(
        hook.invocation,
        hook.target,
        msgspec.json.encode(incident),
        EVENT_HEADERS,
        Origin.HOOK,
        Caller(invocation, record.target),
        retention=hook.retention,
        created_at_ms=context.now_ms,
        random_seed=seed_of_event(hook.invocation),
    )


def is_event(invocation: RawInvocationId, record: InvocationRecord) -> bool:
    """Whether the invocation's input is an event for a hook.

    The callees of a hook also have the origin HOOK, so the random seed tells them apart.
    """
    return record.origin is Origin.HOOK and record.random_seed == seed_of_event(invocation)


def seed_of_event(invocation: RawInvocationId) -> int:
    return int.from_bytes(invocation[-8:], "big")


def _receiver_of_failure(record: InvocationRecord) -> AnyCaller | Waiter | None:
    """The first handler that has called the invocation, and asked for the result."""
    if record.caller is not None and record.caller.completion is not None:
        return record.caller
    return next((waiter for waiter in record.waiters if waiter.is_call), None)


def _send(context: ApplyContext, event: Invocation) -> None:
    context.send(partition_key_of_id(event.id), Invoke(event))


def _of_attempts(
    context: ApplyContext,
    invocation: RawInvocationId,
    record: InvocationRecord,
    end: Paused | Failed | None,
) -> _Cause:
    """Describe the last failed attempt as the cause of an incident.

    It is read from the invocation's last journal event. After a pause, it is read from the event
    before the pause.
    """
    if isinstance(end, Paused):
        record = record.with_(events=max(0, record.events - 1))
    last: dict[str, Any] = last_transient_error(context.rows, invocation, record) or {}
    failure = Failure(last.get("error_code", ATTEMPT_FAILED), last.get("error_message", ""))
    counts = failure_counts(context.rows, invocation, record) or NO_FAILURES
    return _Cause(
        end.failure if isinstance(end, Failed) else failure,
        last.get("related_command_name"),
        max(1, counts.attempts),
    )


def _of_handler(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord
) -> _Cause | None:
    """Describe the handler's terminal error as the cause of an incident.

    None if the error is the handler's response to a cancellation.
    """
    failure = record.outcome
    assert isinstance(failure, Failure), "a handler that succeeds causes no incident"
    cancellation = read_notification(context.rows, invocation, SignalIndex(CANCEL_SIGNAL))
    if cancellation is not None and failure.code == CANCELLED.code:
        return None
    step, attempts = _failed_step(context, invocation, record), 1
    last = last_transient_error(context.rows, invocation, record)
    if last is not None and (last.get("related_command_name") or None) == step:
        attempts += (failure_counts(context.rows, invocation, record) or NO_FAILURES).in_step
    return _Cause(failure, step, attempts)


def _failed_step(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord
) -> str | None:
    """The name of the command with the last failed completion."""
    codec, failed = context.codec, None
    for index in reversed(range(record.entries)[-ENTRIES_SEARCHED_MAX:]):
        entry = read_entry(context.rows, invocation, index)
        assert entry is not None, "a journal has the entries that its record counts"
        if not is_notification(entry.kind):
            with suppress(MalformedMessage):
                if failed is not None and failed in codec.completions(entry):
                    return _name_of(context, entry)
        elif failed is None and isinstance(codec.outcome(entry), Failure):
            identity = codec.notification_id(entry)
            failed = identity.number if isinstance(identity, CompletionId) else None
    return None


def _name_of(context: ApplyContext, command: Entry) -> str | None:
    if name := context.codec.command_name(command):
        return name
    meaning = context.codec.meaning(command)
    return f"{meaning.service}/{meaning.handler}" if isinstance(meaning, Call) else None

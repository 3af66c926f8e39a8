"""Passes a stop on to the open calls of an invocation: first those that wait are postponed.

    caller is stopped ─▶ PostponeCall for each call, and for the calls below them
                      └▶ then the kills, or the cancellations that its handler sends
    its handler ends  ─▶ the calls that it has not cancelled go on

An SDK may need minutes to cancel its calls, or the handler may have no worker. The calls are not
ended in its place, because a handler may choose to let them run. Meanwhile they hold no key and no
slot, so other callers do not wait for them.

The messages for different partitions can overtake each other. `reservations` bridges that time.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.effects import PostponeRun, StopRun
from restate_node.protocol.partition.invocations.lifecycle import (
    delay,
    enqueue,
    offer_key,
    owner_of,
    run_beyond_limits,
)
from restate_node.protocol.partition.invocations.reservations import (
    OF_CALLER,
    note_postponement,
    reserve_key,
    reserve_slot,
)
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import (
    InvocationRecord,
    RetriedRecord,
    read_invocation,
    write_invocation,
    write_running,
)
from restate_node.protocol.partition.rows.journal_table import (
    has_cancel_signal,
    journal_of,
    read_notification,
)
from restate_node.types.data_format import Feature
from restate_node.types.execution.invocations import RawInvocationId, partition_key_of_id
from restate_node.types.execution.journal import (
    CANCEL_SIGNAL,
    CompletionId,
    MessageType,
    SignalIndex,
)
from restate_node.types.execution.journal_commands import Call, SendSignal
from restate_node.types.wal import Command, PostponeCall

SENT_AT_ONCE_MAX: Final = 32
"""With more calls, each message gets a record of its own, also on the caller's partition."""
POSTPONED_MS_MIN: Final = 60_000
POSTPONED_MS_PER_CALL: Final = 60
"""All replicas MUST use the same three values."""


def sender(
    context: ApplyContext, caller: InvocationRecord, calls: int = 1
) -> Callable[[int, Command], None]:
    """How an invocation sends its messages to this many calls.

    After a retry, a message must not overtake the `RetryCall` in the outbox: its callee would still
    be completed, ignore it, and then continue. All other messages must stay in order with these.
    """
    is_direct = calls <= SENT_AT_ONCE_MAX and not isinstance(caller, RetriedRecord)
    return context.send if is_direct else context.send_later


def postpone_calls(
    context: ApplyContext,
    caller: RawInvocationId,
    record: InvocationRecord,
    *,
    is_deep: bool,
    after_ms: int = POSTPONED_MS_MIN,
) -> None:
    """Keep the caller's waiting calls from beginning. See `PostponeCall`."""
    callees = open_calls(context, caller)
    send = sender(context, record, len(callees))
    after_ms = max(after_ms, POSTPONED_MS_PER_CALL * len(callees))
    for callee in callees:
        send(partition_key_of_id(callee), PostponeCall(callee, caller, after_ms, is_deep))


def end_postponements(context: ApplyContext, caller: RawInvocationId) -> None:
    """Release the calls that a cancelled handler has left, since later calls wait for them."""
    entries = (row.entry for row in journal_of(context.rows, caller))
    signals = (one for one in entries if one.kind == MessageType.SEND_SIGNAL_COMMAND)
    cancelled = {
        one.invocation
        for one in map(context.codec.meaning, signals)
        if isinstance(one, SendSignal) and one.signal == SignalIndex(CANCEL_SIGNAL)
    }
    for callee in (one for one in open_calls(context, caller) if one not in cancelled):
        context.send_later(partition_key_of_id(callee), PostponeCall(callee, caller, 0, True))


def postpone(context: ApplyContext, command: PostponeCall) -> None:
    """Let a call begin later, if it has stored nothing yet, and only this caller waits for it."""
    invocation = command.invocation
    record = read_invocation(context.rows, invocation)
    if record is None or record.stage is Stage.COMPLETED:
        return
    if record.caller is None or record.caller.invocation != command.caller:
        return
    if not command.after_ms:
        _end_postponement(context, invocation, record)
        return
    if record.waiters or record.stage is Stage.SCHEDULED:
        return
    if record.entries > 1:
        # After a cancellation, its calls may undo work.
        if command.is_deep and not has_cancel_signal(context.rows, invocation):
            postpone_calls(context, invocation, record, is_deep=True, after_ms=command.after_ms)
        return
    record = record.with_(start_at_ms=context.now_ms + command.after_ms)
    is_exclusive, frees_key = record.target.kind.is_exclusive, context.has(Feature.OWN_CALLS)
    if frees_key:
        note_postponement(context, invocation, record)
    waits_for_slot = record.stage is Stage.INBOXED and record.inbox_number is None
    if waits_for_slot and (frees_key or not is_exclusive):
        give_way(context, invocation, record)
        return
    # A call in an inbox stays there until its turn (`inboxes`). Only the leader knows whether an
    # invoked call has begun. If it has not, the leader reports `Postponed`.
    context.put(write_invocation(invocation, record))
    context.effects.append(PostponeRun(invocation))
    if record.inbox_number is not None:
        offer_key(context, invocation, owner_of(invocation, record))


def share_lent_slot(
    context: ApplyContext, caller: RawInvocationId, record: InvocationRecord
) -> bool:
    """Start a cancelled caller that is in line, if one of its callees has its slot.

    Otherwise it would wait for that callee, which would go on to its next steps.
    """
    may_share = context.has(Feature.OWN_CALLS) and record.commands > 1
    if is_shared := may_share and _has_lent_slot(context, caller, record.target.scope):
        run_beyond_limits(context, caller, record)
    return is_shared


def _has_lent_slot(context: ApplyContext, caller: RawInvocationId, scope: str | None) -> bool:
    """Whether a call below this caller holds a slot, and the whole chain is in this scope."""
    callers, seen = [caller], {caller}
    while callers:
        for callee in (one for one in open_calls(context, callers.pop()) if one not in seen):
            seen.add(callee)
            record = read_invocation(context.rows, callee)  # A scope lives on one partition.
            if record is None or record.target.scope != scope:
                continue
            if record.stage is Stage.INVOKED:
                return True
            if record.stage in (Stage.SUSPENDED, Stage.READY):
                callers.append(callee)
    return False


def give_way(context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord) -> None:
    """Let a postponed call that has not begun wait for its time, without its key and its slots."""
    if record.stage is Stage.INVOKED:
        context.put(write_running(invocation, False))
        context.effects.append(StopRun(invocation))
        record = record.with_(run=record.run + 1)
        if record.target.scope:
            reserve_slot(context, invocation, record, OF_CALLER)
    delay(context, invocation, record)
    if record.target.kind.is_exclusive:
        owner = owner_of(invocation, record)
        reserve_key(context, invocation, record, owner, OF_CALLER)
        offer_key(context, invocation, owner)


def _end_postponement(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord
) -> None:
    if record.stage is Stage.SCHEDULED:
        # The later calls of its caller wait for the call of an object. Others block nobody.
        if record.target.kind.is_exclusive and record.outermost_caller is not None:
            enqueue(context, invocation, record)
    elif record.is_postponed(context.now_ms):
        context.put(write_invocation(invocation, record.with_(start_at_ms=context.now_ms)))
        context.effects.append(PostponeRun(invocation))
    elif record.commands > 1 and not has_cancel_signal(context.rows, invocation):
        end_postponements(context, invocation)


def open_calls(context: ApplyContext, invocation: RawInvocationId) -> list[RawInvocationId]:
    """Calls without an outcome in the journal. One-way calls do not count."""
    waiting: dict[int, int] = {}
    identities: dict[int, RawInvocationId] = {}
    for row in journal_of(context.rows, invocation):
        if row.entry.kind == MessageType.CALL_INVOCATION_ID_COMPLETION:
            identity = context.codec.notification_id(row.entry)
            callee = context.codec.invocation_id(row.entry)
            if isinstance(identity, CompletionId) and callee is not None:
                identities[identity.number] = RawInvocationId(callee)
        elif row.entry.kind == MessageType.CALL_COMMAND:
            meaning = context.codec.meaning(row.entry)
            if isinstance(meaning, Call) and meaning.completion is not None:
                waiting[meaning.id_completion] = meaning.completion
    return [
        identities[id_completion]
        for id_completion, completion in waiting.items()
        if id_completion in identities
        and read_notification(context.rows, invocation, CompletionId(completion)) is None
    ]

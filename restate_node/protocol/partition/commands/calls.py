"""Requests of a handler to other invocations: calls, signals, outcomes."""

from __future__ import annotations

from typing import assert_never

from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.invocations.reservations import stop_of_callees
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord
from restate_node.protocol.partition.rows.journal_table import read_stop
from restate_node.types.execution.invocations import (
    Caller,
    Invocation,
    Origin,
    RawInvocationId,
    partition_key_of_id,
    raw_id,
)
from restate_node.types.execution.journal import CANCEL_SIGNAL, Entry, SignalIndex
from restate_node.types.execution.journal_commands import (
    Attach,
    Call,
    IdempotentTarget,
    OtherInvocation,
    SendSignal,
    WorkflowTarget,
)
from restate_node.types.execution.progress import Callee
from restate_node.types.execution.scopes import parse_limit_key
from restate_node.types.execution.targets import Target
from restate_node.types.partition_keys import (
    partition_key_of_idempotency_key,
    partition_key_of_key,
    partition_key_of_scope,
)
from restate_node.types.texts import textual_ids
from restate_node.types.wal import AttachTo, CancelCall, Invoke, Notify


def call(
    context: ApplyContext,
    invocation: RawInvocationId,
    record: InvocationRecord,
    meaning: Call,
    callee: Callee | None,
) -> list[Entry]:
    """Send a handler's call to the callee's partition. Returns the completion with its id."""
    assert callee is not None, "a leader looks up whom a handler calls"
    made = Invocation(
        callee.invocation,
        Target(callee.kind, meaning.service, meaning.handler, meaning.key, meaning.scope),
        meaning.argument,
        meaning.headers,
        Origin.HOOK if record.origin is Origin.HOOK else Origin.SERVICE,
        Caller(invocation, record.target, meaning.completion, record.random_seed),
        meaning.idempotency_key,
        meaning.start_at_ms,
        callee.retention,
        context.now_ms,
        seed_of(callee.invocation, invocation, meaning.id_completion),
        limit_key=parse_limit_key(meaning.limit_key, meaning.scope),
        trace=callee.trace,
    )
    context.send(partition_key_of_id(callee.invocation), Invoke(made))
    return [context.codec.id_completion(meaning.id_completion, callee.invocation)]


def seed_of(callee: RawInvocationId, caller: RawInvocationId, number: int) -> int:
    """The random seed of a callee. It differs for each call, even with the same invocation id."""
    digest = textual_ids.digest_of(callee, caller, number.to_bytes(4, "big"))
    return digest & 0xFFFF_FFFF_FFFF_FFFF


def send_signal(
    context: ApplyContext,
    invocation: RawInvocationId,
    record: InvocationRecord,
    meaning: SendSignal,
) -> None:
    """Send a signal. The sender gets no answer."""
    signal = context.codec.signal(meaning.signal, meaning.outcome)
    command = Notify(meaning.invocation, signal)
    is_cancellation = meaning.signal == SignalIndex(CANCEL_SIGNAL)
    if is_cancellation and (cancelled := read_stop(context.rows, invocation)):
        command = CancelCall(meaning.invocation, signal, stop_of_callees(cancelled.stop, record))
    context.send(partition_key_of_id(meaning.invocation), command)


def attach(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord, meaning: Attach
) -> None:
    """Request the outcome of another invocation, now or when it ends."""
    other, waiter_seed = resolve(meaning.other), record.random_seed
    command = AttachTo(other, invocation, meaning.completion, meaning.wait, waiter_seed)
    context.send(partition_key_of_id(other), command)


def resolve(other: OtherInvocation) -> RawInvocationId:
    """The id of the invocation that a handler names by id or by key, whether or not it exists."""
    match other:
        case bytes():
            return RawInvocationId(other)
        case WorkflowTarget(service, key, scope):
            uuid = textual_ids.workflow_uuid(service, key, scope)
            return raw_id(partition_key_of_key(key, scope), uuid)
        case IdempotentTarget(service, key, handler, idempotency_key, scope):
            uuid = textual_ids.idempotent_uuid(service, handler, idempotency_key, key, scope)
            if scope is not None:
                return raw_id(partition_key_of_scope(scope), uuid)
            if key is not None:
                return raw_id(partition_key_of_key(key), uuid)
            return raw_id(partition_key_of_idempotency_key(service, idempotency_key), uuid)
        case _:
            assert_never(other)

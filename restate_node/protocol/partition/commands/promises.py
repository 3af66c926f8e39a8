"""Promises of a workflow: completed once, by any of its handlers, and awaited by any."""

from __future__ import annotations

from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.commands.calls import resolve
from restate_node.protocol.partition.invocations.lifecycle import owner_of, respond
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord, find_invocation
from restate_node.protocol.partition.rows.promise_table import (
    PromiseRecord,
    PromiseWaiter,
    TimestampedPromise,
    read_promise,
    write_promise,
)
from restate_node.protocol.partition.rows.tables import StateOwner, read_format
from restate_node.types.data_format import Feature
from restate_node.types.execution.invocations import Failure, RawInvocationId
from restate_node.types.execution.journal import Entry, MessageType
from restate_node.types.execution.journal_commands import (
    CompletePromise,
    GetPromise,
    PeekPromise,
    WorkflowTarget,
)

ALREADY_COMPLETED = Failure(409, "promise was already completed")


def get_promise(
    context: ApplyContext,
    invocation: RawInvocationId,
    record: InvocationRecord,
    meaning: GetPromise,
) -> list[Entry]:
    """Return the promise's outcome as a completion.

    If it has none yet, record the invocation as a waiter.
    """
    owner = owner_of(invocation, record)
    promise = read_promise(context.rows, owner, meaning.name)
    kind = MessageType.GET_PROMISE_COMPLETION
    if promise.outcome is not None:
        return [context.codec.completion(kind, meaning.completion, promise.outcome)]
    waiter = PromiseWaiter(invocation, meaning.completion, record.random_seed)
    awaited = PromiseRecord(None, (*promise.waiters, waiter))
    context.put(write_promise(owner, meaning.name, awaited))
    return []


def peek_promise(
    context: ApplyContext,
    invocation: RawInvocationId,
    record: InvocationRecord,
    meaning: PeekPromise,
) -> list[Entry]:
    """Return a promise's outcome without waiting, or an empty result if it is still open."""
    promise = read_promise(context.rows, owner_of(invocation, record), meaning.name)
    kind = MessageType.PEEK_PROMISE_COMPLETION
    return [context.codec.completion(kind, meaning.completion, promise.outcome)]


def complete_promise(
    context: ApplyContext,
    invocation: RawInvocationId,
    record: InvocationRecord,
    meaning: CompletePromise,
) -> list[Entry]:
    """Complete a promise. The first outcome stays; a second one is an error for its caller."""
    owner = owner_of(invocation, record)
    completed = PromiseRecord(meaning.outcome)
    if read_format(context.rows, context.partition.id) >= Feature.RESTARTS.since:
        completed = TimestampedPromise(
            meaning.outcome, entries=_entries_of_run(context, owner, record)
        )
    refusal = None if settle(context, owner, meaning.name, completed) else ALREADY_COMPLETED
    kind = MessageType.COMPLETE_PROMISE_COMPLETION
    return [context.codec.completion(kind, meaning.completion, refusal)]


def settle(context: ApplyContext, owner: StateOwner, name: str, completed: PromiseRecord) -> bool:
    """Complete a promise, and answer the invocations that wait for it.

    Returns False if it was completed before.
    """
    promise = read_promise(context.rows, owner, name)
    if promise.outcome is not None:
        return False
    context.put(write_promise(owner, name, completed))
    kind, outcome = MessageType.GET_PROMISE_COMPLETION, completed.outcome
    for waiter in promise.waiters:
        respond(context, waiter.invocation, waiter.completion, kind, outcome, waiter.waiter_seed)
    return True


def _entries_of_run(context: ApplyContext, owner: StateOwner, completing: InvocationRecord) -> int:
    """The current length of the journal of the workflow's `run` handler."""
    if completing.target.kind.is_workflow_run:
        return completing.entries
    run = resolve(WorkflowTarget(owner.service, owner.key, owner.scope))
    record = find_invocation(context.rows, run)
    return 0 if record is None else record.entries

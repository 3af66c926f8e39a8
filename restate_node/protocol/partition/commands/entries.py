"""The effects of a handler's commands, once they are in its journal.

Each function returns the completions that are available at once. The others follow later: from a
timer, another invocation, or a promise.
"""

from __future__ import annotations

from typing import TypeAlias, assert_never

from msgspec.structs import replace

from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.commands.calls import attach, call, send_signal
from restate_node.protocol.partition.commands.promises import (
    complete_promise,
    get_promise,
    peek_promise,
)
from restate_node.protocol.partition.invocations.lifecycle import owner_of
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord
from restate_node.protocol.partition.rows.timer_table import Timer
from restate_node.types.execution import journal_commands as does
from restate_node.types.execution.invocations import RawInvocationId, Success
from restate_node.types.execution.journal import Entry, MessageType
from restate_node.types.execution.progress import Callee
from restate_node.types.execution.timers import TimerKind

Performed: TypeAlias = tuple[InvocationRecord, list[Entry]]


def perform(
    context: ApplyContext,
    invocation: RawInvocationId,
    record: InvocationRecord,
    entry: Entry,
    callee: Callee | None,
) -> Performed:
    """Execute a journal command. Returns the updated record, and any immediate completions."""
    meaning = context.codec.meaning(entry)
    match meaning:
        case does.NoOp():
            return record, []
        case does.Output():
            return replace(record, outcome=meaning.outcome), []
        case does.SetState() | does.ClearState() | does.ClearAllState():
            if record.target.kind.may_write_state:  # The leader refuses the writes of others.
                change_state(context, owner_of(invocation, record), meaning)
            return record, []
        case does.GetState() | does.GetStateKeys():
            return record, [_read_state(context, invocation, record, meaning)]
        case does.Sleep(wake_up_ms, completion):
            waiter_seed = record.waiter_seed
            context.set_timer(
                Timer(wake_up_ms, TimerKind.SLEEP, invocation, completion, waiter_seed)
            )
            return record, []
        case does.Call():
            return record, call(context, invocation, record, meaning, callee)
        case does.SendSignal():
            send_signal(context, invocation, record, meaning)
            return record, []
        case does.Attach():
            attach(context, invocation, record, meaning)
            return record, []
        case does.GetPromise():
            return record, get_promise(context, invocation, record, meaning)
        case does.PeekPromise():
            return record, peek_promise(context, invocation, record, meaning)
        case does.CompletePromise():
            return record, complete_promise(context, invocation, record, meaning)
        case _:
            assert_never(meaning)


def change_state(context: ApplyContext, owner: tables.StateOwner, meaning: does.Meaning) -> None:
    """Execute a command that writes state. Other commands change nothing."""
    match meaning:
        case does.SetState(name, value):
            context.put(tables.write_state(owner, name, value))
        case does.ClearState(name):
            context.put(tables.write_state(owner, name, None))
        case does.ClearAllState():
            context.clear(tables.owner_prefix(tables.STATE, owner))
        case _:
            pass


def _read_state(
    context: ApplyContext,
    invocation: RawInvocationId,
    record: InvocationRecord,
    meaning: does.GetState | does.GetStateKeys,
) -> Entry:
    owner = owner_of(invocation, record)
    match meaning:
        case does.GetState(name, completion):
            value = tables.read_state(context.rows, owner, name)
            outcome = None if value is None else Success(value)
            kind = MessageType.GET_LAZY_STATE_COMPLETION
            return context.codec.completion(kind, completion, outcome)
        case does.GetStateKeys(completion):
            names = [entry.name for entry in tables.state_of(context.rows, owner)]
            return context.codec.keys_completion(completion, names)

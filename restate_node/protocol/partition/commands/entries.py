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
from restate_node.types.execution.timers import TimerKind
from restate_node.types.wal import Callee

Performed: TypeAlias = tuple[InvocationRecord, list[Entry]]


def perform(
    machine: ApplyContext,
    invocation: RawInvocationId,
    record: InvocationRecord,
    entry: Entry,
    callee: Callee | None,
) -> Performed:
    """Execute the entry. Returns the new record, and the completions that are available."""
    meaning = machine.codec.meaning(entry)
    match meaning:
        case does.NoOp():
            return record, []
        case does.Output():
            return replace(record, outcome=meaning.outcome), []
        case does.SetState() | does.ClearState() | does.ClearAllState():
            if record.target.kind.may_write_state:  # The leader refuses the writes of others.
                change_state(machine, owner_of(invocation, record), meaning)
            return record, []
        case does.GetState() | does.GetStateKeys():
            return record, [_read_state(machine, invocation, record, meaning)]
        case does.Sleep(wake_up_ms, completion):
            waiter_seed = record.random_seed
            machine.set_timer(
                Timer(wake_up_ms, TimerKind.SLEEP, invocation, completion, waiter_seed)
            )
            return record, []
        case does.Call():
            return record, call(machine, invocation, record, meaning, callee)
        case does.SendSignal():
            send_signal(machine, meaning)
            return record, []
        case does.Attach():
            attach(machine, invocation, record, meaning)
            return record, []
        case does.GetPromise():
            return record, get_promise(machine, invocation, record, meaning)
        case does.PeekPromise():
            return record, peek_promise(machine, invocation, record, meaning)
        case does.CompletePromise():
            return record, complete_promise(machine, invocation, record, meaning)
        case _:
            assert_never(meaning)


def change_state(machine: ApplyContext, owner: tables.StateOwner, meaning: does.Meaning) -> None:
    """Execute a command that writes state. Other commands change nothing."""
    match meaning:
        case does.SetState(name, value):
            machine.put(tables.write_state(owner, name, value))
        case does.ClearState(name):
            machine.put(tables.write_state(owner, name, None))
        case does.ClearAllState():
            machine.clear(tables.owner_prefix(tables.STATE, owner))
        case _:
            pass


def _read_state(
    machine: ApplyContext,
    invocation: RawInvocationId,
    record: InvocationRecord,
    meaning: does.GetState | does.GetStateKeys,
) -> Entry:
    owner = owner_of(invocation, record)
    match meaning:
        case does.GetState(name, completion):
            value = tables.read_state(machine.rows, owner, name)
            outcome = None if value is None else Success(value)
            kind = MessageType.GET_LAZY_STATE_COMPLETION
            return machine.codec.completion(kind, completion, outcome)
        case does.GetStateKeys(completion):
            names = [entry.name for entry in tables.state_of(machine.rows, owner)]
            return machine.codec.keys_completion(completion, names)

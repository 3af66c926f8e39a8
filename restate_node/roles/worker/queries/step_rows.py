"""The columns of `sys_steps`: the steps and calls of journals, each with its result."""

from __future__ import annotations

from operator import itemgetter
from typing import Final

from restate_node.protocol.partition.rows.journal_table import (
    ENTRY,
    JournalRow,
    decode_entry,
    entry_heads,
    read_notification,
    read_row,
)
from restate_node.roles.worker.queries.fields import (
    ID_COLUMNS,
    INVOCATION_ID,
    KEY,
    VALUE,
    VIEW,
    Columns,
    Field,
    TableLayout,
    combine,
)
from restate_node.roles.worker.queries.partition_view import PartitionView
from restate_node.types import introspection as sql
from restate_node.types.execution.attempts import MalformedMessage
from restate_node.types.execution.invocation_filters import FAILURE_CHARACTERS_MAX
from restate_node.types.execution.invocations import Failure, RawInvocationId, id_text
from restate_node.types.execution.journal import CompletionId, Entry, MessageType
from restate_node.wire import journal_codec
from restate_node.wire.journal_rendering import call_of

_KINDS: Final[dict[int, str]] = {
    MessageType.RUN_COMMAND: "step",
    MessageType.CALL_COMMAND: "call",
    MessageType.ONE_WAY_CALL_COMMAND: "send",
}


def _name(command: Entry) -> str | None:
    try:
        name = journal_codec.command_name(command)
    except MalformedMessage:  # Data up to format 9 has unchecked steps.
        return None
    call = call_of(command)
    return name or (call and f"{call.service}/{call.handler}")


def _answer(view: PartitionView, invocation: RawInvocationId, number: int) -> JournalRow | None:
    index = read_notification(view.store, invocation, CompletionId(number))
    return None if index is None else read_row(view.store, invocation, index)


def _result(view: PartitionView, invocation: RawInvocationId, command: Entry) -> JournalRow | None:
    """The last completion of a command. For a send, that is the one with its callee's id."""
    try:
        return _answer(view, invocation, journal_codec.completions(command)[-1])
    except MalformedMessage:
        return None


def _callee(view: PartitionView, invocation: RawInvocationId, command: Entry) -> str | None:
    call = call_of(command)
    answer = call and _answer(view, invocation, call.id_completion)
    callee = answer and journal_codec.invocation_id(answer.entry)
    return id_text(RawInvocationId(callee)) if callee else None


def _failure(result: JournalRow) -> str | None:
    if result.entry.kind == MessageType.CALL_INVOCATION_ID_COMPLETION:
        return None
    outcome = journal_codec.outcome(result.entry)
    if not isinstance(outcome, Failure):
        return None
    return f"[{outcome.code}] {outcome.message[:FAILURE_CHARACTERS_MAX]}"


def _outcome(result: JournalRow | None, failure: str | None) -> str | None:
    return result and ("success" if failure is None else "failure")


def _duration_ms(command: JournalRow, result: JournalRow | None) -> int | None:
    return result and max(0, result.at_ms - command.at_ms)


_KIND: Final = Field(entry_heads, KEY, VALUE).map(itemgetter(0)).map(_KINDS.get)
_ROW: Final = combine(decode_entry, KEY, VALUE).map(itemgetter(1))
_COMMAND: Final[Field[Entry]] = _ROW.map(lambda row: row.entry)
_RESULT: Final = combine(_result, VIEW, INVOCATION_ID, _COMMAND)
_FAILURE: Final = _RESULT.map_present(_failure)

_STEP_COLUMNS: Final[Columns] = {
    **ID_COLUMNS,
    "index": _ROW.map(lambda row: row.index),
    "kind": _KIND,
    "name": _COMMAND.map(_name),
    "invoked_id": combine(_callee, VIEW, INVOCATION_ID, _COMMAND),
    "outcome": combine(_outcome, _RESULT, _FAILURE),
    "failure": _FAILURE,
    "started_at": _ROW.map(lambda row: row.at_ms),
    "completed_at": _RESULT.map_present(lambda row: row.at_ms),
    "duration_ms": combine(_duration_ms, _ROW, _RESULT),
}

LAYOUTS: Final = (TableLayout(sql.SYS_STEPS, ENTRY, _STEP_COLUMNS, is_row=_KIND),)

"""Checks the records of an import before they reach the log, where each replica must apply them.

Called by `roles.admin.importer`, and by a dry run, so that the cluster refuses nothing later.
"""

from __future__ import annotations

from typing import Final, assert_never

from restate_node.protocol.partition.apply_context import JournalCodec
from restate_node.types.execution.attempts import MalformedMessage
from restate_node.types.execution.imports import ImportedStage, ImportedStatus
from restate_node.types.execution.invocations import (
    RAW_ID_BYTES,
    Invocation,
    Retention,
    partition_key_of_id,
)
from restate_node.types.execution.journal import Entry, MessageType, is_command, is_notification
from restate_node.types.execution.large_values import MARK, PIECE_BYTES, REFERENCE_BYTES
from restate_node.types.execution.scopes import BadScope, parse_limit_key, parse_scope
from restate_node.types.messages.imports import ImportCommand
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.types.wal import ImportInvocation, ImportState, StorePiece

PROTOCOL_VERSIONS: Final = range(5, 8)
WAIT_DEPTH_MAX: Final = 100
_TIME_MAX: Final = (1 << 63) - 1


class _Invalid(Exception):
    """A record breaks a rule."""


def objection(codec: JournalCodec, partition_key: int, command: ImportCommand) -> str | None:
    """Why the record must not reach the log, or None."""
    try:
        _require(_fits(partition_key, 64), "a partition key has 64 bits")
        match command:
            case ImportState(_, key, scope):
                parse_scope(scope)
                is_own = partition_key == partition_key_of_key(key, scope)
                _require(is_own, "the partition key is not that of the object")
            case ImportInvocation():
                _check_call(partition_key, command.invocation)
                _check_journal(codec, command)
                if command.status is not None:
                    entries = command.first_entry + len(command.entries)
                    _check_status(command.invocation, command.status, entries)
            case StorePiece((reference, number, content), sender):
                is_reference = len(reference) == REFERENCE_BYTES and reference.startswith(MARK)
                is_piece = _fits(number, 32) and len(content) <= PIECE_BYTES and sender is None
                _require(is_reference and is_piece, "the piece of a large value is malformed")
            case _:
                assert_never(command)
    except (_Invalid, BadScope, MalformedMessage) as error:
        return str(error)
    return None


def _check_call(partition_key: int, call: Invocation) -> None:
    target, caller = call.target, call.caller
    ids = (call.id, call.restarted_from, caller and caller.invocation, caller and caller.outermost)
    _require(all(one is None or len(one) == RAW_ID_BYTES for one in ids), "an id has 24 bytes")
    _require(partition_key == partition_key_of_id(call.id), "the partition key is not the id's")
    parse_scope(target.scope)
    _require(parse_limit_key(call.limit_key, target.scope) == call.limit_key, "a bad limit key")
    if target.kind.is_keyed or target.scope:
        is_own = partition_key == target.partition_key(None, 0)
        _require(is_own, "the partition key is not that of the target")
    _require(not (call.argument or call.headers or call.pieces), "the input belongs in the journal")
    _require(call.trace is None and type(call.retention) is Retention, "a field is not imported")
    retention = call.retention
    times = (call.created_at_ms, call.start_at_ms or 0, retention.outcome_ms, retention.journal_ms)
    _require(all(0 <= one <= _TIME_MAX for one in times), "a time is out of range")
    _require(_fits(call.random_seed, 64), "a seed has 64 bits")
    if caller is not None:
        is_valid = _fits(caller.completion or 0, 32) and _fits(caller.waiter_seed or 0, 64)
        _require(is_valid, "a number of the caller is out of range")


def _check_journal(codec: JournalCodec, command: ImportInvocation) -> None:
    _require(_fits(command.first_entry + len(command.entries), 32), "the journal is too long")
    for index, imported in enumerate(command.entries, command.first_entry):
        entry = Entry(imported.kind, imported.payload)
        is_input = entry.kind == MessageType.INPUT_COMMAND
        _require(is_input == (index == 0), "a journal has one input, at its beginning")
        if is_input:
            codec.argument(entry)
        elif is_notification(entry.kind):
            codec.notification_id(entry)
            codec.outcome(entry)
        else:
            _require(is_command(entry.kind), f"{entry.kind} is no type of journal entries")
            codec.meaning(entry)
            codec.completions(entry)


def _check_status(call: Invocation, status: ImportedStatus, entries: int) -> None:
    stage, pinned = status.stage, status.pinned
    has_ended = stage is ImportedStage.COMPLETED
    _require(has_ended or entries > 0, "an open invocation has a journal")
    _require(min(1, entries) <= status.commands <= entries, "the number of commands is wrong")
    _require(has_ended == (status.completed_at_ms is not None), "only an ended one has an end")
    if has_ended:
        _require(status.outcome is not None, "an ended invocation has an outcome")
        _require(not status.waiters, "nobody waits for an ended invocation")
    elif pinned is not None:
        _require(pinned.protocol_version in PROTOCOL_VERSIONS, "the protocol is not 5, 6 or 7")
    is_due_known = stage is not ImportedStage.SCHEDULED or call.start_at_ms is not None
    _require(is_due_known, "a delayed call has a start time")
    is_suspended = stage is ImportedStage.SUSPENDED
    _require(is_suspended == (status.awaiting is not None), "only a suspended one has a wait")
    points = [] if status.awaiting is None else [(status.awaiting, 1)]
    for point, depth in points:
        _require(depth <= WAIT_DEPTH_MAX, "the wait is nested too deeply")
        points += ((one, depth + 1) for one in point.nested)
        is_valid = all(_fits(one, 32) for one in (*point.completions, *point.signals))
        _require(is_valid, "a number in the wait is out of range")
    _require(stage.is_in_flight or not (status.sleeps or status.promises), "it has not begun")
    _require(call.target.kind.is_keyed or not status.promises, "a service has no promises")
    for waiter in status.waiters:
        is_valid = len(waiter.invocation) == RAW_ID_BYTES and _fits(waiter.waiter_seed, 64)
        _require(is_valid, "a waiter is malformed")


def _fits(number: int, bits: int) -> bool:
    return 0 <= number < 1 << bits


def _require(condition: bool, rule: str) -> None:
    if not condition:
        raise _Invalid(rule)

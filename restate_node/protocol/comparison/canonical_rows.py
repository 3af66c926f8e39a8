"""The rows of a partition in a form that depends only on the records that it has applied.

    stored rows differ between replicas by     so the canonical row
    the index                                  is left out, like all rows of `tables.OWN`
    where a large result is                    has the result in it
    fields that a later release has appended   is decoded, and encoded again with all fields
    traces, which format 1 lacks               has no trace

A row that cannot be decoded stays as it is, and so differs from the sound rows of other replicas.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec
from msgspec.structs import replace

from restate_node.protocol.partition.flow import rule_table, tree
from restate_node.protocol.partition.rows import (
    backlog_table,
    invocation_table,
    journal_table,
    large_results,
    later_call_table,
    outbox_table,
    promise_table,
    queue_table,
    schedule_table,
    tables,
    value_table,
)
from restate_node.types.data_format import UnsupportedFormat
from restate_node.types.execution.invocations import Invocation
from restate_node.types.execution.rules import Limits
from restate_node.types.execution.schedules import ScheduleRecord
from restate_node.types.texts.decoding import UNDECODABLE
from restate_node.types.wal import Invoke

RECORDS: Final[dict[bytes, Any]] = {
    invocation_table.INVOCATION: invocation_table.InvocationRecord,
    journal_table.EVENT: journal_table.EventRecord,
    later_call_table.LATER_CALL: later_call_table.KeptCall,
    outbox_table.OUTBOX: outbox_table.OutboxMessage,
    promise_table.PROMISE: promise_table.PromiseRecord,
    promise_table.EXPIRY: promise_table.PromisesExpiry,
    queue_table.STATE_PATCH: queue_table.StatePatch,
    schedule_table.SCHEDULE: ScheduleRecord,
    value_table.VALUE: value_table.ValueRecord,
    backlog_table.BACKLOG: backlog_table.Backlog,
    backlog_table.CHUNK: list[Invocation],
    rule_table.RULE: Limits,
    tree.ROOT: tree.Root,
    tree.COUNTER: tree.Counter,
    tree.QUEUE: tree.Queue,
    tree.TICKET: tree.QueueEntry,
}
"""The kinds of rows whose values are records. Other values are bytes that no release changes."""

_decoders: Final = {kind: msgspec.msgpack.Decoder(shape) for kind, shape in RECORDS.items()}
_encode: Final = msgspec.msgpack.Encoder().encode


def canonical_row(stored: tables.TableReader, key: bytes, row: bytes) -> bytes:
    """Convert a row's value to the canonical form in which replicas compare it.

    `stored` reads rows as they are on the disk.
    """
    decoder = _decoders.get(key[: tables.KIND_BYTES])
    if decoder is None:
        return row
    try:
        if large_results.is_split(key, row):
            row = large_results.joined(key, row, stored.get(large_results.result_key(key)))
        return _encode(_without_trace(decoder.decode(row)))
    except (*UNDECODABLE, tables.CorruptTable, UnsupportedFormat):
        return row


def _without_trace(record: object) -> object:
    match record:
        case invocation_table.InvocationRecord() if record.trace is not None:
            return replace(record, trace=None)
        case outbox_table.OutboxMessage(command=Invoke(invocation)):
            return replace(record, command=Invoke(replace(invocation, trace=None)))
        case _:
            return record

"""Rows of large values (`types.execution.large_values`), and how long they are kept.

    lv | reference                 a value                             ValueRecord
    lp | reference | number u32    a piece of it
    ls | partition u64             the value that this partition sends reference

A row that contains the reference *holds* the value. `ApplyContext.put` counts the holders, so
commands need not know about large values. A value without holders is deleted after `KEPT_MS`.

Invariant: a value has a timer if and only if it has no holder.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from restate_node.protocol.partition.rows.invocation_table import INVOCATION, RUNNING
from restate_node.protocol.partition.rows.journal_table import ENTRY
from restate_node.protocol.partition.rows.later_call_table import LATER_CALL
from restate_node.protocol.partition.rows.outbox_table import OUTBOX
from restate_node.protocol.partition.rows.promise_table import PROMISE
from restate_node.protocol.partition.rows.tables import STATE, CorruptTable, Mutation, TableReader
from restate_node.protocol.partition.rows.timer_table import Timer, without_timer
from restate_node.protocol.partition.rows.transaction import Transaction
from restate_node.protocol.partition.rows.workflow_transfer_table import CARRIED
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.large_values import LargeValue, Piece, Reference, reference_in
from restate_node.types.execution.timers import TimerKind
from restate_node.types.ids import PartitionId
from restate_node.types.texts.decoding import UNDECODABLE

VALUE: Final = b"lv"
PIECE: Final = b"lp"
SENDER: Final = b"ls"
HOLDERS: Final = (ENTRY, STATE, INVOCATION, PROMISE, OUTBOX, RUNNING, SENDER, CARRIED, LATER_CALL)
"""All kinds of rows that may contain a reference."""
KEPT_MS: Final = 600_000
"""How long a value without holders is kept: time for a client to send the rest of it, and for
readers to finish."""

_NUMBER: Final = struct.Struct(">I")
_PARTITION: Final = struct.Struct(">Q")


class ValueDeleted(Exception):
    """A large value lost its last reference, and was deleted before the reader had all pieces."""


class ValueRecord(msgspec.Struct, frozen=True, array_like=True):
    """The bookkeeping row of a large value: its stored pieces, and its reference count.

    `expires_at_ms` applies only while `holders`, the reference count, is 0.
    """

    expires_at_ms: int
    pieces: int = 0
    size_bytes: int = 0
    holders: int = 0


_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(ValueRecord)


# ---------------------------------------------------------------- reading


def large_value_in(tables: TableReader, data: bytes) -> LargeValue | None:
    """The large value to which these bytes (a row, record, entry or value) refer, or None."""
    reference = reference_in(data)
    if reference is None or (record := read_value(tables, reference)) is None:
        return None
    return LargeValue(reference, record.pieces, record.size_bytes)


def read_piece(tables: TableReader, reference: Reference, number: int) -> bytes:
    """One piece of a large value. Raises ValueDeleted."""
    content = tables.get(_piece_key(reference, number))
    if content is None:
        raise ValueDeleted("a large value was deleted while it was read")
    return content


def pieces_of(tables: TableReader, value: LargeValue) -> Iterator[bytes]:
    """Lazily read the pieces of a large value, in order. Raises ValueDeleted."""
    return (read_piece(tables, value.reference, number) for number in range(value.pieces))


def size_of(tables: TableReader, value: bytes) -> int:
    """The size of a value, or of the large value to which it refers."""
    large = large_value_in(tables, value)
    return len(value) if large is None else large.size_bytes


def whole(tables: TableReader, value: bytes) -> bytes:
    """Return a value's content, reading all pieces at once if it refers to a large value."""
    large = large_value_in(tables, value)
    return value if large is None else b"".join(pieces_of(tables, large))


def read_value(tables: TableReader, reference: Reference) -> ValueRecord | None:
    """The record of a large value, if it exists. Raises CorruptTable."""
    raw = tables.get(VALUE + reference)
    try:
        return None if raw is None else _decoder.decode(raw)
    except UNDECODABLE as error:
        raise CorruptTable(f"malformed large value: {error}") from None


# ---------------------------------------------------------------- writing


def new_value(now_ms: int) -> ValueRecord:
    """The record of a new large value, which has no pieces and no references to it yet."""
    return ValueRecord(now_ms + KEPT_MS)


def with_piece(record: ValueRecord, piece: Piece) -> tuple[Mutation, Mutation]:
    """The mutations that append the next piece to a large value."""
    size_bytes = record.size_bytes + len(piece.content)
    longer = replace(record, pieces=record.pieces + 1, size_bytes=size_bytes)
    row = Mutation(_piece_key(piece.reference, piece.number), piece.content)
    return row, _write_value(piece.reference, longer)


def without_value(reference: Reference, record: ValueRecord) -> list[Mutation]:
    """Delete a value and its pieces."""
    keys = [_piece_key(reference, number) for number in range(record.pieces)]
    return [Mutation(key, None) for key in (VALUE + reference, *keys)]


def held_by_run(invocation: RawInvocationId, reference: Reference) -> Mutation:
    """Keep a large value from expiring while the invocation that sent it runs.

    The hold ends with the invocation's run, or when that run sends its next large value.
    """
    return Mutation(RUNNING + invocation, reference)


def held_by_sender(sender: PartitionId, reference: Reference | None) -> Mutation:
    """Keep a large value from expiring until the sending partition's message has arrived.

    A `reference` of None releases the value.
    """
    return Mutation(SENDER + _PARTITION.pack(sender), reference)


def expiry(reference: Reference, record: ValueRecord) -> Timer:
    """The timer that deletes a large value to which no row refers.

    The value's reference fits into the timer's field for an invocation id, because both have the
    same size.
    """
    return Timer(record.expires_at_ms, TimerKind.FORGET_VALUE, RawInvocationId(reference))


def count_holders(rows: Transaction, mutation: Mutation, now_ms: int) -> Timer | None:
    """Update the reference counts of large values for a mutation, before it is applied.

    Returns the expiry timer to set if a value loses its last reference.
    """
    if not mutation.key.startswith(HOLDERS):
        return None
    old, new = reference_in(rows.get(mutation.key)), reference_in(mutation.value)
    if old == new:
        return None
    if new is not None and (record := read_value(rows, new)) is not None:
        held = replace(record, holders=record.holders + 1)
        rows.put([_write_value(new, held), without_timer(expiry(new, record).key)])
    if old is None or (record := read_value(rows, old)) is None:
        return None
    released = replace(record, holders=record.holders - 1, expires_at_ms=now_ms + KEPT_MS)
    rows.put([_write_value(old, released)])
    return None if released.holders else expiry(old, released)


def _write_value(reference: Reference, record: ValueRecord) -> Mutation:
    return Mutation(VALUE + reference, _encode(record))


def _piece_key(reference: Reference, number: int) -> bytes:
    return PIECE + reference + _NUMBER.pack(number)

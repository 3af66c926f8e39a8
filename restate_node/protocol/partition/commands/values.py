"""Stores the pieces of a large value, which come before the record that refers to the value.

sender              until that record comes, the value is held by
a run               the row that lists the run; reports of a run that has ended are dropped
another partition   a row for that partition, which sends its message until it is delivered
a client            nothing, since the client may leave; a late request is rejected
"""

from __future__ import annotations

from typing import Final

from restate_node.protocol.dedup import is_new, number_of, producer_of
from restate_node.protocol.partition.apply_context import ApplyContext, Commands
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import read_invocation
from restate_node.protocol.partition.rows.tables import read_highest
from restate_node.protocol.partition.rows.timer_table import Timer
from restate_node.protocol.partition.rows.value_table import (
    expiry,
    held_by_run,
    held_by_sender,
    large_value_in,
    new_value,
    read_value,
    with_piece,
    without_value,
)
from restate_node.types.execution.large_values import Piece, Reference, ValueSender
from restate_node.types.producers import PartitionProducer
from restate_node.types.wal import Dedup, StorePiece


def keep_piece(context: ApplyContext, command: StorePiece) -> None:
    """Store a piece of a large value, unless the record that refers to it will be dropped."""
    piece = command.piece
    match command.sender:
        case None:
            _add(context, piece)
        case ValueSender(invocation, run):
            record = read_invocation(context.rows, invocation)
            is_current = record is not None and (record.stage, record.run) == (Stage.INVOKED, run)
            if is_current and _add(context, piece):
                context.put(held_by_run(invocation, piece.reference))
        case PartitionProducer() as message:
            highest = read_highest(context.rows, context.partition.id, producer_of(message))
            if is_new(highest, number_of(message)) and _add(context, piece):
                context.put(held_by_sender(message.partition, piece.reference))


def release_sent(context: ApplyContext, applied: Dedup | None) -> None:
    """Release a large value that another partition has sent, once its message is applied."""
    if isinstance(applied, PartitionProducer):
        context.put(held_by_sender(applied.partition, None))


def has_pieces(context: ApplyContext, data: bytes, pieces: int) -> bool:
    """Whether all pieces of a client's argument or entry are stored."""
    value = large_value_in(context.rows, data)
    return value is not None and value.pieces == pieces


def forget_value(context: ApplyContext, timer: Timer) -> None:
    """Delete a large value that no row has referred to for long enough."""
    reference = Reference(timer.invocation)
    record = read_value(context.rows, reference)
    assert record is not None and not record.holders, "only a value without holders has a timer"
    context.put(*without_value(reference, record))
    context.count_large_values(-1)


def _add(context: ApplyContext, piece: Piece) -> bool:
    """Store a piece of a large value if it is next in order. Returns whether the value exists."""
    record = read_value(context.rows, piece.reference)
    if record is None and piece.number == 0:
        record = new_value(context.now_ms)
        context.set_timer(expiry(piece.reference, record))
        context.count_large_values(1)
    if record is not None and piece.number == record.pieces:
        context.put(*with_piece(record, piece))
    return record is not None


COMMANDS: Final[Commands] = {StorePiece: keep_piece}

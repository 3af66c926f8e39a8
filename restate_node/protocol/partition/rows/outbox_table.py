"""Rows of messages to other partitions, in the order of their creation.

The transaction that causes a message writes its row. The row stays until the partition knows that
the message is in the log of the other partition, which recognises a duplicate by the number of the
message.

The numbers have no gaps, so messages are read by their numbers. A scan from the first number would
pass all rows that were deleted before.
"""

from __future__ import annotations

import struct
from typing import Final

import msgspec

from restate_node.protocol.partition.rows.tables import (
    CorruptTable,
    Mutation,
    TableReader,
    successor,
)
from restate_node.types.texts.decoding import UNDECODABLE
from restate_node.types.wal import Command

OUTBOX: Final = b"ob"

_NUMBER: Final = struct.Struct(">Q")


class OutboxMessage(msgspec.Struct, frozen=True, array_like=True):
    """A command for the partition that owns the key."""

    partition_key: int
    command: Command
    at_ms: int


_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(OutboxMessage)


def write_message(number: int, message: OutboxMessage | None) -> Mutation:
    """Add a message to the outbox, or remove it with None."""
    value = None if message is None else _encode(message)
    return Mutation(OUTBOX + _NUMBER.pack(number), value)


def messages_from(
    tables: TableReader, number: int, rows_max: int
) -> list[tuple[int, OutboxMessage]]:
    """Read up to `rows_max` outbox messages, beginning at `number`."""
    rows = tables.scan(OUTBOX + _NUMBER.pack(number), successor(OUTBOX), rows_max=rows_max)
    return [(_number(key), _message(value)) for key, value in rows]


def read_message(tables: TableReader, number: int) -> OutboxMessage | None:
    """The message with this number; None if it was removed, or is not made yet."""
    raw = tables.get(OUTBOX + _NUMBER.pack(number))
    return None if raw is None else _message(raw)


def numbers_to(tables: TableReader, last: int) -> range:
    """The numbers of the messages still in the outbox, up to `last`.

    The message `last` MUST have been created.
    """
    first = last + 1
    while first > 1 and tables.get(OUTBOX + _NUMBER.pack(first - 1)) is not None:
        first -= 1
    return range(first, last + 1)


def _number(key: bytes) -> int:
    return _NUMBER.unpack_from(key, len(OUTBOX))[0]


def _message(raw: bytes) -> OutboxMessage:
    try:
        return _decoder.decode(raw)
    except UNDECODABLE as error:
        raise CorruptTable(f"malformed outbox message: {error}") from None

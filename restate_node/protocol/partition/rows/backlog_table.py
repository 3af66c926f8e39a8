"""Backlogs: ingested calls that are durable, but are not invocations yet. One queue per producer.

    bp | producer                 the ends and the size of a queue that is not empty    Backlog
    bc | producer | number u64    a chunk of calls                                      msgpack

A chunk is one row, while each invocation has several. So a partition accepts a burst many times
faster than it could start the calls. Since format 2.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeVar

import msgspec

from restate_node.protocol.partition.rows.tables import (
    CorruptTable,
    Mutation,
    TableReader,
    rows_of,
    successor,
)
from restate_node.types.execution.invocations import Invocation
from restate_node.types.texts.decoding import UNDECODABLE

BACKLOG: Final = b"bp"
CHUNK: Final = b"bc"
_NUMBER_BYTES: Final = 8

Row = TypeVar("Row")


class Backlog(msgspec.Struct, frozen=True, array_like=True):
    """A producer's queue of ingested calls that have not started: the chunks `[first, end)`."""

    first: int = 0
    end: int = 0
    calls: int = 0
    size_bytes: int = 0


def read_backlog(tables: TableReader, producer: bytes) -> Backlog:
    """The backlog of a producer. Empty for an unknown producer."""
    row = tables.get(BACKLOG + producer)
    return Backlog() if row is None else _decode(row, Backlog)


def waiting_calls(tables: TableReader) -> int:
    """Count the waiting calls of all producers. Reads one row per backlog."""
    return sum(_decode(row, Backlog).calls for _, row in rows_of(tables, BACKLOG))


def next_producer(tables: TableReader, after: bytes) -> bytes | None:
    """The next producer that has a backlog."""
    for key, _ in tables.scan(BACKLOG + after + b"\x00", successor(BACKLOG), rows_max=1):
        return key.removeprefix(BACKLOG)
    return None


def push(tables: TableReader, producer: bytes, calls: Sequence[Invocation]) -> list[Mutation]:
    """Append these calls to a producer's backlog, as one chunk."""
    old, chunk = read_backlog(tables, producer), msgspec.msgpack.encode(calls)
    new = Backlog(old.first, old.end + 1, old.calls + len(calls), old.size_bytes + len(chunk))
    return [Mutation(_chunk_key(producer, old.end), chunk), _write(producer, new)]


def pop(tables: TableReader, producer: bytes) -> tuple[list[Invocation], list[Mutation]]:
    """The calls of the oldest chunk, if there is one, and the mutations that remove it."""
    old = read_backlog(tables, producer)
    if not old.calls:
        return [], []
    key = _chunk_key(producer, old.first)
    chunk = tables.get(key) or b""
    calls = _decode(chunk, list[Invocation])
    new = Backlog(old.first + 1, old.end, old.calls - len(calls), old.size_bytes - len(chunk))
    return calls, [Mutation(key, None), _write(producer, new)]


def decode_chunk(key: bytes, row: bytes) -> tuple[bytes, list[Invocation]]:
    """The producer and the calls in the row of a chunk. Raises CorruptTable."""
    return key[len(CHUNK) : -_NUMBER_BYTES], _decode(row, list[Invocation])


def _write(producer: bytes, backlog: Backlog) -> Mutation:
    return Mutation(BACKLOG + producer, msgspec.msgpack.encode(backlog) if backlog.calls else None)


def _chunk_key(producer: bytes, number: int) -> bytes:
    return CHUNK + producer + number.to_bytes(_NUMBER_BYTES)


def _decode(row: bytes, kind: type[Row]) -> Row:
    try:
        return msgspec.msgpack.decode(row, type=kind)
    except UNDECODABLE as error:
        raise CorruptTable(f"malformed backlog: {error}") from None

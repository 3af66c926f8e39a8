"""Rows of streams (`types.execution.stream_rows`).

    sm | invocation | c | number u32                 chunks, or a reset          StreamRow
    sm | invocation | d | writer                     a draft                     Passage
    sm | invocation | e | first u32                  a draft that is whole       Passage
    sm | invocation | f | first u32                  the same, of a session      Passage
    sm | invocation | h                                                          StreamHead
    sm | invocation | i                              text is missing
    sm | invocation | k | part 0 step 0 first u32    a passage that is kept      Passage

Invariant: an invocation with these rows has an `ExtendedRecord`. So other calls never read them.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final, TypeVar

import msgspec

from restate_node.protocol.partition.rows.tables import (
    CorruptTable,
    Mutation,
    TableReader,
    rows_between,
    rows_of,
)
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.stream_rows import StreamRow
from restate_node.types.texts.decoding import UNDECODABLE

STREAM: Final = b"sm"

_ROW, _DRAFT, _WHOLE, _HEAD, _KEPT = b"c", b"d", b"e", b"h", b"k"
_UNCOMMITTED, _INCOMPLETE = b"f", b"i"
"""The key tags of a session's whole drafts, and of the mark for missing text. Since format 6."""
_NUMBER: Final = struct.Struct(">I")
_Record = TypeVar("_Record")


class StreamHead(msgspec.Struct, frozen=True, array_like=True):
    """The header of a stream: the number of its next row, and the size of its committed text."""

    length: int = 0
    kept_bytes: int = 0
    entries: int = 0
    steps: int = 0
    """The number of steps that begin in the first `entries` of the journal. So no entry is counted
    twice."""


class Passage(msgspec.Struct, frozen=True, array_like=True):
    """The text that one writer has added to a stream's part. `first` numbers its first row."""

    part: str
    step: str
    first: int
    size_bytes: int = 0
    entry: int = 0
    """Once it is kept: the index of the step's result in the journal."""
    step_number: int | None = None
    """The number of the step that wrote the passage, if known. See `StreamWrite`."""


_encode = msgspec.msgpack.Encoder().encode
_heads = msgspec.msgpack.Decoder(StreamHead)
_passages = msgspec.msgpack.Decoder(Passage)
_rows: msgspec.msgpack.Decoder[StreamRow] = msgspec.msgpack.Decoder(StreamRow)


def read_head(tables: TableReader, invocation: RawInvocationId) -> StreamHead:
    """Read the header of an invocation's stream. Its length is 0 if there is no stream."""
    raw = tables.get(STREAM + invocation + _HEAD)
    return StreamHead() if raw is None else _decoded(_heads, raw)


def write_head(invocation: RawInvocationId, head: StreamHead) -> Mutation:
    return Mutation(STREAM + invocation + _HEAD, _encode(head))


def is_incomplete(tables: TableReader, invocation: RawInvocationId) -> bool:
    return tables.get(STREAM + invocation + _INCOMPLETE) is not None


def write_incomplete(invocation: RawInvocationId) -> Mutation:
    return Mutation(STREAM + invocation + _INCOMPLETE, _encode(True))


# ---------------------------------------------------------------- rows


def row_key(invocation: RawInvocationId, number: int) -> bytes:
    return STREAM + invocation + _ROW + _NUMBER.pack(number)


def write_row(invocation: RawInvocationId, number: int, row: StreamRow | None) -> Mutation:
    """Add a row to an invocation's stream, or delete it with None."""
    return Mutation(row_key(invocation, number), None if row is None else _encode(row))


def decode_row(key: bytes, raw: bytes) -> tuple[int, StreamRow]:
    """A row with its number. Raises CorruptTable."""
    return int.from_bytes(key[-_NUMBER.size :]), _decoded(_rows, raw)


def rows_from(
    tables: TableReader, invocation: RawInvocationId, start: int
) -> Iterator[tuple[int, StreamRow]]:
    """The rows of an invocation's stream, with their numbers, from `start` on."""
    found = rows_between(tables, row_key(invocation, start), STREAM + invocation + _DRAFT)
    return (decode_row(key, raw) for key, raw in found)


# ---------------------------------------------------------------- passages


def draft_key(invocation: RawInvocationId, writer: str) -> bytes:
    return STREAM + invocation + _DRAFT + writer.encode()


def whole_key(invocation: RawInvocationId, passage: Passage) -> bytes:
    return STREAM + invocation + _WHOLE + _NUMBER.pack(passage.first)


def uncommitted_key(invocation: RawInvocationId, passage: Passage) -> bytes:
    return STREAM + invocation + _UNCOMMITTED + _NUMBER.pack(passage.first)


def kept_key(invocation: RawInvocationId, passage: Passage) -> bytes:
    return _step_prefix(invocation, passage.part, passage.step) + _NUMBER.pack(passage.first)


def read_passage(tables: TableReader, key: bytes) -> Passage | None:
    raw = tables.get(key)
    return None if raw is None else _decoded(_passages, raw)


def write_passage(key: bytes, passage: Passage | None) -> Mutation:
    """Write a passage, or delete it with None."""
    return Mutation(key, None if passage is None else _encode(passage))


def drafts(tables: TableReader, invocation: RawInvocationId) -> dict[bytes, Passage]:
    """The stream's passages that are not committed yet, by their row keys."""
    prefix = STREAM + invocation
    return _by_key(rows_between(tables, prefix + _DRAFT, prefix + _HEAD))


def whole_drafts(tables: TableReader, invocation: RawInvocationId) -> dict[bytes, Passage]:
    """The fully written passages that are committed as soon as their step has a result."""
    return _by_key(rows_of(tables, STREAM + invocation + _WHOLE))


def uncommitted_drafts(tables: TableReader, invocation: RawInvocationId) -> dict[bytes, Passage]:
    """The passages that are committed as soon as their session commits its state."""
    return _by_key(rows_of(tables, STREAM + invocation + _UNCOMMITTED))


def kept_passages(tables: TableReader, invocation: RawInvocationId) -> dict[bytes, Passage]:
    return _by_key(rows_of(tables, STREAM + invocation + _KEPT))


def kept_of_step(
    tables: TableReader, invocation: RawInvocationId, part: str, step: str
) -> dict[bytes, Passage]:
    return _by_key(rows_of(tables, _step_prefix(invocation, part, step)))


def _step_prefix(invocation: RawInvocationId, part: str, step: str) -> bytes:
    return STREAM + invocation + _KEPT + f"{part}\0{step}\0".encode()


def _by_key(rows: Iterator[tuple[bytes, bytes]]) -> dict[bytes, Passage]:
    return {key: _decoded(_passages, raw) for key, raw in rows}


def _decoded(decoder: msgspec.msgpack.Decoder[_Record], raw: bytes) -> _Record:
    try:
        return decoder.decode(raw)
    except UNDECODABLE as error:
        raise CorruptTable(f"malformed row of a stream: {error}") from None

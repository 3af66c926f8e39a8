"""Batches of records for the log. The writer encodes each record once, and all others treat it as
opaque bytes.

A batch contains its records in order, each after its length (little-endian u32). So batches are
joined by concatenation, and a batch can be cut between any records without decoding them.
Sequencers and log servers do this:

    body = len0 record0 len1 record1 …        join(a, b) = a.body + b.body, a.count + b.count

This costs 0.05 µs per record, compared with 0.9 µs for a nested message, and so determines the
speed of the log.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from itertools import islice

import msgspec

RECORD_BYTES_MAX = 128 * 1024 * 1024
"""The upper limit of a record's size in every configuration. Frames, windows and buffers are
designed for it."""
RECORD_BYTES_MAX_DEFAULT = 32 * 1024 * 1024

_LENGTH = struct.Struct("<I")
_LENGTH_BYTES, _read_length = _LENGTH.size, _LENGTH.unpack_from


class MalformedBatch(ValueError):
    """A record batch's body does not consist of `count` whole records."""


class RecordBatch(msgspec.Struct, frozen=True, gc=False):
    """A batch of `count` length-prefixed log records, joined in one `body`."""

    count: int
    body: bytes

    def records(self) -> list[bytes]:
        """The records in order. Raises MalformedBatch if the body does not consist of `count` whole
        records.
        """
        found = [bytes(record) for record in iterate(self.body)]
        if len(found) != self.count:
            raise MalformedBatch(f"the body has {len(found)} records instead of {self.count}")
        return found

    @property
    def records_bytes(self) -> int:
        """The size of the records, without their lengths."""
        return len(self.body) - self.count * _LENGTH_BYTES


def pack(records: Sequence[bytes]) -> RecordBatch:
    """Join records into a batch."""
    if len(records) == 1:
        return RecordBatch(1, _LENGTH.pack(len(records[0])) + records[0])
    parts: list[bytes] = []
    for record in records:
        parts += _LENGTH.pack(len(record)), record
    return RecordBatch(len(records), b"".join(parts))


def pack_parts(head: bytes, rest: bytes) -> RecordBatch:
    """A batch of the single record `head + rest`, built with only one copy of the bytes."""
    return RecordBatch(1, b"".join((_LENGTH.pack(len(head) + len(rest)), head, rest)))


def join(batches: Sequence[RecordBatch]) -> RecordBatch:
    """One batch with the records of all batches, in order."""
    if len(batches) == 1:
        return batches[0]
    return RecordBatch(
        sum([batch.count for batch in batches]), b"".join([batch.body for batch in batches])
    )


def iterate(body: bytes | memoryview) -> Iterator[memoryview]:
    """Views of the records in a body, without copying. Raises MalformedBatch if a record is
    incomplete.
    """
    view = memoryview(body)
    position, end = 0, len(view)
    while position < end:
        start = position + _LENGTH_BYTES
        if start > end or (position := start + _read_length(view, position)[0]) > end:
            raise MalformedBatch("a record is incomplete")
        yield view[start:position]


def cut(batch: RecordBatch, skip: int, take: int) -> RecordBatch:
    """The records `[skip, skip + take)` of a batch, as far as they exist."""
    view = memoryview(batch.body)
    take = max(0, min(take, batch.count - skip))
    rest = view[_size_of_first(view, skip) :]
    return RecordBatch(take, bytes(rest[: _size_of_first(rest, take)]))


def check(batch: RecordBatch) -> bool:
    """Whether the body consists of exactly `count` whole records."""
    if batch.count == 1 and (size_bytes := len(batch.body) - _LENGTH_BYTES) >= 0:
        return _read_length(batch.body)[0] == size_bytes
    try:
        return sum(1 for _ in iterate(batch.body)) == batch.count
    except MalformedBatch:
        return False


def _size_of_first(body: memoryview, count: int) -> int:
    sizes = list(map(len, islice(iterate(body), count)))
    if len(sizes) < count:
        raise MalformedBatch("a record is missing")
    return sum(sizes) + count * _LENGTH_BYTES

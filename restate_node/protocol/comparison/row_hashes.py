"""Hashes the rows of a partition, in memory that does not grow with them.

The hash of its key puts each row into one of `BUCKETS`. A bucket has the sum of the hashes of its
rows. Equal sums mean equal rows. Where sums differ, a second pass lists only the rows of those
buckets.

Driven by `roles.worker.comparison.hashing`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from xxhash import xxh3_64_intdigest

from restate_node.protocol.comparison.canonical_rows import canonical_row
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.types.cooperative import Steps
from restate_node.types.data_format import HIGHEST_FORMAT
from restate_node.types.messages.comparisons import HashRows, RowHashes

BUCKETS: Final = 1024
ROWS_PER_STEP: Final = 512
LISTED_BYTES_MAX: Final = 256 * 1024
_MASK: Final = (1 << 64) - 1


def hash_rows(stored: TableReader, request: HashRows) -> Steps[RowHashes]:
    """Hash a partition's rows, as they are on the disk, for a comparison of replicas."""
    return _listed(stored, request) if request.buckets else _summed(stored)


def _summed(stored: TableReader) -> Steps[RowHashes]:
    sums, count = [0] * BUCKETS, 0
    for count, (key, row) in enumerate(_shared_rows(stored, tables.FIRST_KEY), 1):
        of_key = xxh3_64_intdigest(key)
        sums[of_key % BUCKETS] += xxh3_64_intdigest(canonical_row(stored, key, row), of_key)
        if count % ROWS_PER_STEP == 0:
            yield
    return RowHashes(HIGHEST_FORMAT, count, tuple(one & _MASK for one in sums))


def _listed(stored: TableReader, request: HashRows) -> Steps[RowHashes]:
    listed: list[tuple[bytes, int]] = []
    room_bytes = LISTED_BYTES_MAX
    for count, (key, row) in enumerate(_shared_rows(stored, request.start), 1):
        if (of_key := xxh3_64_intdigest(key)) % BUCKETS in request.buckets:
            if room_bytes <= 0:
                return RowHashes(HIGHEST_FORMAT, listed=tuple(listed), end=key)
            room_bytes -= len(key) + 8
            listed.append((key, xxh3_64_intdigest(canonical_row(stored, key, row), of_key)))
        if count % ROWS_PER_STEP == 0:
            yield
    return RowHashes(HIGHEST_FORMAT, listed=tuple(listed))


def _shared_rows(stored: TableReader, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    yield from tables.rows_between(stored, start, max(start, tables.OWN))
    yield from tables.rows_between(
        stored, max(start, tables.successor(tables.OWN)), tables.LAST_KEY
    )

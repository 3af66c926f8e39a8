"""The hash of all rows of a partition. Replicas that have applied the same records have the same
hash (P1).

It is the sum of the hashes of the rows, so a change costs the same however many rows there are.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import xxhash

from restate_node.protocol.partition.rows.tables import Mutation, TableReader, all_rows

_MASK: Final = (1 << 128) - 1


class StateHash:
    """The hash of all rows of one store, updated with each change."""

    def __init__(self, reader: TableReader) -> None:
        self._sum = sum(_hash(key, value) for key, value in all_rows(reader)) & _MASK

    def change(self, before: TableReader, mutations: Iterable[Mutation]) -> None:
        """Update the hash for rows that are about to be written."""
        for row in mutations:
            self._sum += _hash(row.key, row.value) - _hash(row.key, before.get(row.key))
        self._sum &= _MASK

    def __str__(self) -> str:
        return f"{self._sum:032x}"


def state_hash(reader: TableReader) -> str:
    """The hash of the current rows."""
    return str(StateHash(reader))


def _hash(key: bytes, value: bytes | None) -> int:
    """The hash of a row. 0 for a row that does not exist."""
    if value is None:
        return 0
    return xxhash.xxh3_128_intdigest(len(key).to_bytes(4, "big") + key + value)

"""The rows of a store with the changes of a transaction that is not committed yet.

Many records are applied in one transaction, and each must see the changes of those before it. The
store gets only the result.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from operator import attrgetter
from typing import Final

from restate_node.protocol.partition.rows.overlay import Overlay
from restate_node.protocol.partition.rows.tables import (
    Mutation,
    TableReader,
    rows_between,
    write_large_values,
)
from restate_node.types.ids import PartitionId

_KEY_AND_VALUE: Final = attrgetter("key", "value")


class Transaction(Overlay):
    """Collects mutations on top of a TableReader until they are committed. Reads see them."""

    __slots__ = ("_base", "large_values")

    def __init__(self, base: TableReader, large_values: int | None = None) -> None:
        Overlay.__init__(self)
        self._base = base
        self.large_values = large_values
        """The number of large values, which each record needs. If it is None, `ApplyContext` reads
        it."""

    @property
    def size_bytes(self) -> int:
        """The size of the changed keys and their values. It is counted anew each time."""
        return sum(map(len, chain(self.changes, filter(None, self.changes.values()))))

    def put(self, mutations: Iterable[Mutation]) -> None:
        """Change rows; visible to reads at once."""
        self.changes.update(map(_KEY_AND_VALUE, mutations))

    def count_large_values(self, partition: PartitionId, count: int) -> None:
        """Set the number of large values."""
        self.large_values = count
        self.put([write_large_values(partition, count)])

    def mutations(self) -> list[Mutation]:
        """One mutation per changed row, in key order. This reads all rows of deleted ranges."""
        gone = (key for span in self.cleared for key, _ in rows_between(self._base, *span))
        rows = dict.fromkeys(gone) | self.changes
        return [Mutation(key, value) for key, value in sorted(rows.items())]

    def get(self, key: bytes) -> bytes | None:
        if key in self.changes:
            return self.changes[key]
        return None if self.cleared and self.is_cleared(key) else self._base.get(key)

    def scan(self, start: bytes, end: bytes, *, rows_max: int) -> list[tuple[bytes, bytes]]:
        """Rows of `[start, end)`; skips what this transaction has deleted."""
        return self.scan_over(self._base.scan, start, end, rows_max)

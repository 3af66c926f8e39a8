"""The rows of a store with the changes of a transaction that is not committed yet.

Many records are applied in one transaction, and each must see the changes of those before it. The
store gets only the result.
"""

from __future__ import annotations

from collections.abc import Iterable

from restate_node.protocol.partition.rows.overlay import Overlay
from restate_node.protocol.partition.rows.tables import Mutation, TableReader, rows_between


class Transaction(Overlay):
    """A TableReader over another one; collects mutations until it is committed."""

    __slots__ = ("_base", "large_values")

    def __init__(self, base: TableReader) -> None:
        Overlay.__init__(self)
        self._base = base
        self.large_values: int | None = None
        """Their number, which each record needs. `Machine` reads it once, and keeps it here."""

    def put(self, mutations: Iterable[Mutation]) -> None:
        """Change rows; visible to reads at once."""
        for mutation in mutations:
            key, value = mutation.key, mutation.value
            self.changes[key] = value
            self.size_bytes += len(key) + len(value) if value else len(key)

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

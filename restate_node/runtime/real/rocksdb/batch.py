"""A `WriteBatch` of RocksDB, which also notes its keys for the scans of `column_family`.

Driven by `store`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from itertools import repeat
from typing import TypeAlias

from rocksdict import WriteBatch as RawBatch

from restate_node.runtime.real.rocksdb.column_family import DELETIONS_PER_SWEEP, ColumnFamilyScanner

_Changes: TypeAlias = defaultdict[str, list[tuple[bytes, bool]]]
"""By family: each changed key, and whether it has a row now."""


class RocksBatch:
    """A `WriteBatch` of RocksDB. Only the store that made it can write it."""

    __slots__ = ("_changes", "_families", "raw")

    def __init__(self, families: dict[str, ColumnFamilyScanner]) -> None:
        self._families = families
        self._changes: _Changes = defaultdict(list)
        self.raw = RawBatch(raw_mode=True)

    def put(self, family: str, key: bytes, value: bytes) -> None:
        home = self._families[family]
        self.raw.put(home.prefix + key, value, home.column)
        self._changes[family].append((key, True))

    def put_all(self, family: str, rows: Mapping[bytes, bytes]) -> None:
        home = self._families[family]
        keys = map(home.prefix.__add__, rows)
        list(map(self.raw.put, keys, rows.values(), repeat(home.column)))  # The loop runs in C.
        self._changes[family] += zip(rows, repeat(True))

    def delete(self, family: str, key: bytes) -> None:
        home = self._families[family]
        self.raw.delete(home.prefix + key, home.column)
        self._changes[family].append((key, False))
        home.deletions += 1
        home.last_deleted = key

    def delete_range(self, family: str, start: bytes, end: bytes) -> None:
        if start < end:  # RocksDB takes a range that ends before it starts for corruption
            home = self._families[family]
            self.raw.delete_range(home.prefix + start, home.prefix + end, home.column)

    def large_family(self, bytes_min: int) -> ColumnFamilyScanner | None:
        """The family of a large batch whose rows all belong to one family, or None."""
        if self.raw.size_in_bytes() < bytes_min or len(self._changes) != 1:
            return None
        [(family, changes)] = self._changes.items()
        return self._families[family] if len(changes) == self.raw.len() else None

    def written(self) -> None:
        """Update the families' empty ranges, now that the batch's rows are visible."""
        for family, changes in self._changes.items():
            home = self._families[family]
            home.exhausted = None
            if home.empty:
                for key, has_row in changes:
                    home.empty.note(key, has_row=has_row)
            if home.deletions >= DELETIONS_PER_SWEEP:
                with suppress(Exception):  # the write has succeeded, and readers report corruption
                    home.sweep()

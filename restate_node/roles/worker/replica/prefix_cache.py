"""A cache of all rows with a certain prefix, as long as they are few and small.

Each call of an object asks for all its state, and for the first entry of its inbox. A scan of
RocksDB costs as much as the rest of the call, also when it finds nothing.

Invariant: a range that is here equals the stored rows. The store reports each change.

Driven by the partition's store.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from typing import Final

from restate_node.protocol.partition.rows.tables import successor
from restate_node.roles.worker.replica.buffered_rows import BufferedRows

ROW_BYTES: Final = 160
RANGE_BYTES: Final = 500
"""The memory that a cached range takes besides its keys and values. The constant above is that of a
row."""
REFUSALS: Final = 256
"""After this many requests, a range that was too large is read again."""


class CachedPrefix:
    """The rows of one prefix."""

    __slots__ = ("_keys", "_rows", "refusals_left", "size_bytes")

    def __init__(self, prefix: bytes, refusals_left: int = 0) -> None:
        self._keys: list[bytes] = []
        self._rows: dict[bytes, bytes] = {}
        self.size_bytes = RANGE_BYTES + len(prefix)
        self.refusals_left = refusals_left
        """If above 0, the range is too large to cache, and this many requests pass before it is
        read again."""

    def all(self) -> list[tuple[bytes, bytes]]:
        """All rows, in order."""
        return [(key, self._rows[key]) for key in self._keys]

    def scan(self, start: bytes, end: bytes, rows_max: int) -> list[tuple[bytes, bytes]]:
        """The rows of `[start, end)`, in order."""
        first = bisect_left(self._keys, start)
        keys = self._keys[first : min(first + rows_max, bisect_left(self._keys, end))]
        return [(key, self._rows[key]) for key in keys]

    def put(self, key: bytes, row: bytes | None) -> bool:
        """Write a row, or delete it if `row` is None.

        Returns True if the prefix had rows before, and still has some.
        """
        former = self._rows.pop(key, None)
        if former is not None and row is not None:
            self.size_bytes += len(row) - len(former)
            self._rows[key] = row
            return True
        has_others = bool(self._rows)
        if former is not None:
            self.size_bytes -= ROW_BYTES + len(key) + len(former)
            del self._keys[bisect_left(self._keys, key)]
        if row is not None:
            self.size_bytes += ROW_BYTES + len(key) + len(row)
            self._rows[key] = row
            insort(self._keys, key)
        return has_others


class PrefixCache:
    """Caches the rows of the most recently used prefixes. No prefix may begin with another one."""

    def __init__(self, stored: BufferedRows, range_bytes_max: int, bytes_max: int) -> None:
        self._stored = stored
        self._range_bytes_max = min(range_bytes_max, bytes_max)
        self._bytes_max = bytes_max
        self._ranges: dict[bytes, CachedPrefix] = {}
        self.prefixes = self._ranges.keys()
        self.size_bytes = 0

    def find(self, prefix: bytes) -> CachedPrefix | None:
        """The cached rows of the prefix, valid until the next change.

        None if they are too large to cache. Raises StoreError.
        """
        if (found := self._ranges.get(prefix)) is not None and not found.refusals_left:
            self._ranges[prefix] = self._ranges.pop(prefix)  # It is now the newest.
            return found
        self._remove(prefix)
        if found is None or found.refusals_left == 1:
            found = self._read(prefix)
        else:
            found.refusals_left -= 1
        self._add(prefix, found)
        return None if found.refusals_left else found

    def changed(self, prefix: bytes, key: bytes, row: bytes | None) -> bool:
        """Update the cache for a row that was written, or deleted if `row` is None.

        Returns True if the prefix is known to have had rows, and still has some.
        """
        if (known := self._ranges.get(prefix)) is None or known.refusals_left:
            return False
        self.size_bytes -= self._ranges.pop(prefix).size_bytes
        keeps_rows = known.put(key, row)
        is_small = known.size_bytes <= self._range_bytes_max
        self._add(prefix, known if is_small else CachedPrefix(prefix, REFUSALS))
        return keeps_rows

    def clear(self) -> None:
        """Forget all ranges."""
        self._ranges.clear()
        self.size_bytes = 0

    def _read(self, prefix: bytes) -> CachedPrefix:
        found, start, end = CachedPrefix(prefix), prefix, successor(prefix)
        limit = self._range_bytes_max
        while rows := self._stored.scan(
            start, end, rows_max=limit // ROW_BYTES + 1, bytes_max=limit
        ):
            for key, row in rows:
                found.put(key, row)
            if found.size_bytes > limit:
                return CachedPrefix(prefix, REFUSALS)
            start = rows[-1][0] + b"\x00"
        return found

    def _remove(self, prefix: bytes) -> None:
        if (known := self._ranges.pop(prefix, None)) is not None:
            self.size_bytes -= known.size_bytes

    def _add(self, prefix: bytes, known: CachedPrefix) -> None:
        self._ranges[prefix] = known
        self.size_bytes += known.size_bytes
        while self._ranges and self.size_bytes > self._bytes_max:
            self._remove(next(iter(self._ranges)))

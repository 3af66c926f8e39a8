"""The rows of a partition's database, of which the newest are in memory.

    change ─▶ unwritten ─ write ─▶ database
                          └─▶ recent ◀─┘ get

Most rows are read or changed again a moment later: the applied LSN, the numbers of writers, an
invocation at each of its steps. So changes are collected, and the database gets only the last value
of each row. This risks nothing: the database, too, keeps its writes only in memory until a flush.

A read of RocksDB costs as much as the rest of a step, and much more if a large row lies in the same
block. So small rows that were read stay in memory for a while, and those of the state machine
always stay. Absence is cached, too, because a new invocation is looked up several times.

Driven by the partition's store.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from itertools import compress, filterfalse, islice
from operator import is_not
from typing import Any, Final

from restate_node.protocol.partition.rows.invocation_table import INVOCATION, RUNNING
from restate_node.protocol.partition.rows.overlay import Overlay
from restate_node.protocol.partition.rows.tables import KIND_BYTES, MACHINE, rows_of
from restate_node.runtime.ports import KeyValueStore, StoreCorrupted
from restate_node.runtime.watch import Watch

FAMILY: Final = "data"
UNWRITTEN_ROWS_MAX: Final = 768
"""The most buffered rows. Most calls of a busy partition begin and end between two writes, so they
are written once."""
UNWRITTEN_BYTES_MAX: Final = 256 * 1024
RECENT_ROWS_MAX: Final = 768
RECENT_ROW_BYTES_MAX: Final = 1024
SCAN_BYTES_MAX: Final = 4 * 1024 * 1024

_IS_ROW: Final = partial(is_not, None)


class BufferedRows:
    """A TableReader, and the only writer of its database. Reads and writes raise StoreError."""

    __slots__ = ("_recent", "_store", "_unwritten", "_unwritten_bytes", "corruption", "is_full")

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store
        self.corruption: Watch[StoreCorrupted | None] = Watch(None)
        """The corruption that a read has found. Readers such as queries only report it to their
        callers."""
        self._unwritten = Overlay()
        self._unwritten_bytes = 0
        """The size of the buffered changes, including rows that were overwritten later."""
        self.is_full = False
        """Whether the owner must call `write` before it changes more."""
        self._recent: dict[bytes, bytes | None] = dict(rows_of(self, MACHINE))
        """Rows as they are in the database, the oldest first."""

    def get(self, key: bytes) -> bytes | None:
        if key in self._unwritten.changes:
            return self._unwritten.changes[key]
        if key in self._recent:
            return self._recent[key]
        # The database still has the rows of a range whose deletion is not written yet.
        if self._unwritten.cleared and self._unwritten.is_cleared(key):
            return None
        try:
            row = self._store.get(FAMILY, key)
        except StoreCorrupted as error:
            self.corruption.set(error)
            raise
        self._remember(key, row)
        return row

    def scan(
        self,
        start: bytes,
        end: bytes,
        *,
        rows_max: int,
        bytes_max: int = SCAN_BYTES_MAX,
        reverse: bool = False,
        keys_only: bool = False,
    ) -> list[tuple[bytes, bytes]]:
        """Read the rows of `[start, end)`, including the changes that are not written yet.

        Unwritten rows do not count for `bytes_max`.
        """
        scan = partial(
            self._store.scan, FAMILY, bytes_max=bytes_max, reverse=reverse, keys_only=keys_only
        )
        try:
            rows = self._unwritten.scan_over(scan, start, end, rows_max, reverse=reverse)
        except StoreCorrupted as error:
            self.corruption.set(error)
            raise
        return [(key, b"") for key, _ in rows] if keys_only else rows

    def change(self, rows: Mapping[bytes, bytes | None], size_bytes: int = 0) -> None:
        """Put rows, or delete them with None. Reads see that at once. The caller may omit the size
        of rows that are all small.
        """
        changes = self._unwritten.changes
        changes.update(rows)
        self._unwritten_bytes += size_bytes
        if len(changes) >= UNWRITTEN_ROWS_MAX or self._unwritten_bytes >= UNWRITTEN_BYTES_MAX:
            self.is_full = True

    def clear(self, start: bytes, end: bytes) -> None:
        """Delete the rows of `[start, end)`. Reads see that at once."""
        self._unwritten.clear(start, end)
        self.is_full = True
        # `get` looks at cached rows before it looks at deleted ranges.
        self._recent = {key: row for key, row in self._recent.items() if not start <= key < end}

    def write(self) -> None:
        """Write all changes in one batch. After StoreBusy they are still unwritten."""
        changes, cleared = self._unwritten.changes, self._unwritten.cleared
        # Only for speed: an empty batch would change nothing.
        if not changes and not cleared:
            return
        batch = self._store.batch()
        for start, end in cleared:
            batch.delete_range(FAMILY, start, end)
        keys = sorted(changes)  # RocksDB inserts neighbours faster
        values: list[Any] = list(map(changes.get, keys))
        rows = dict(compress(zip(keys, values, strict=True), map(_IS_ROW, values)))
        batch.put_all(FAMILY, rows)
        for key in filter(self._may_be_stored, filterfalse(rows.__contains__, keys)):
            batch.delete(FAMILY, key)
        self._store.write(batch)
        # Only after the write, or StoreBusy would lose the changes.
        self._unwritten, self._unwritten_bytes, self.is_full = Overlay(), 0, False
        # Without the unwritten rows above them, stale cached rows would be read again.
        known = list(filter(self._recent.__contains__, changes))
        for key in known:
            del self._recent[key]
        for key in known:
            self._remember(key, changes[key])

    def _may_be_stored(self, key: bytes) -> bool:
        """Whether the database may have this key.

        If it certainly does not, no deletion needs to be written. That is common: most locks, and
        most rows that mark an invocation as running, are created and deleted between two writes.
        """
        if key.startswith(RUNNING):  # The mark exists only beside its invocation.
            key = INVOCATION + key[KIND_BYTES:]
        return self._recent.get(key, b"") is not None

    def _remember(self, key: bytes, row: bytes | None) -> None:
        recent = self._recent
        if row is None or len(row) <= RECENT_ROW_BYTES_MAX:
            recent[key] = row
        if len(recent) > RECENT_ROWS_MAX:
            for old in list(islice(recent, len(recent) - RECENT_ROWS_MAX * 7 // 8)):
                if old[:KIND_BYTES] != MACHINE:
                    del recent[old]

"""Scans one family of a RocksDB store, and skips its deleted rows.

`EmptyRanges` learns where those are in two ways. A slow scan reports what it has passed. And
after some deletions the writer *sweeps*: it looks back from the last one to the row before. So the
writer pays for a mass deletion step by step, and the next reader does not pay for all of it.

All methods raise rocksdict's plain exceptions. `store` maps them, and lists the binding's traps.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from time import monotonic, thread_time
from traceback import clear_frames
from typing import Final

from rocksdict import ColumnFamily, Rdict, RdictIter, ReadOptions

from restate_node.runtime.real.rocksdb.empty_ranges import EmptyRanges
from restate_node.runtime.real.rocksdb.options import LOG_BLOB_BYTES_MIN

SLOW_SCAN_S: Final = 0.0005
"""A scan that takes longer may have read many deleted rows: `EmptyRanges` learns of it, and of
each later scan from there.
"""
DELETIONS_PER_SWEEP: Final = 512
UNCACHED_SCAN_S: Final = 0.003
"""The time after which an uncached scan ends. Each row in a blob file may need a read of the disk,
so rows and bytes do not bound the time."""


@dataclass(slots=True)
class ColumnFamilyScanner:
    """Scans the rows of one family, given by its column and its key prefix."""

    prefix: bytes
    column: ColumnFamily
    rows: Rdict
    empty: EmptyRanges = field(default_factory=EmptyRanges)
    exhausted: tuple[bytes, bytes] | None = None
    """The empty range behind the rows of the last scan, which its caller usually asks for next."""
    deletions: int = 0
    """The number of deletions since the last sweep."""
    last_deleted: bytes = b""

    def scan(
        self,
        start: bytes,
        end: bytes,
        rows_max: int,
        bytes_max: int,
        reverse: bool,
        keys_only: bool,
        cached: bool = True,
    ) -> list[tuple[bytes, bytes]]:
        """Read the rows of `[start, end)`, with the limits and options of `KeyValueStore.scan`."""
        if start >= end or (start, end) == self.exhausted:
            return []
        began_s = 0.0 if reverse else thread_time()
        prefix, first = self.prefix, self.empty.skip(start)
        iterator = _BoundedIterator(self, prefix + first, prefix + end, cached)
        try:
            rows = _rows(iterator, len(prefix), rows_max, bytes_max, reverse, keys_only)
            if rows and not reverse and not iterator.has_more():
                self.exhausted = rows[-1][0] + b"\x00", end
        except Exception as error:
            clear_frames(error.__traceback__)  # their iterator would keep the store locked
            raise
        finally:
            iterator.close()
        if not reverse and (first != start or thread_time() - began_s > SLOW_SCAN_S):
            self.empty.add(start, rows[0][0] if rows else end)
        return rows

    def sweep(self) -> None:
        """Record the empty range that ends with the last deleted row, so that scans can skip it.

        If the range has to be searched, it is recorded only if that search was slow.
        """
        self.deletions = 0
        end = self.last_deleted + b"\x00"
        start = self.empty.start_before(end)
        # Forwards first, which extends a known range. A scan backwards would read all of it again.
        if not self.scan(start, end, 1, 0, reverse=False, keys_only=True):
            self.empty.add(start, end)
            return
        began_s = thread_time()
        [(before, _)] = self.scan(start, end, 1, 0, reverse=True, keys_only=True)
        if thread_time() - began_s > SLOW_SCAN_S:
            self.empty.add(before + b"\x00", end)

    def close(self) -> None:
        """Flush, and drop the handles: a retained exception may still refer to this object.
        Blocks, but without the interpreter lock.
        """
        rows = self.rows
        del self.column, self.rows
        with suppress(Exception):  # It is closed all the same, and no caller waits for these rows.
            rows.close()


class _BoundedIterator:
    """An iterator together with the options and bounds that its C side points into."""

    __slots__ = ("_end", "_options", "due_s", "rows", "start")

    def __init__(self, family: ColumnFamilyScanner, start: bytes, end: bytes, cached: bool) -> None:
        self.start = start
        self._end = end
        self._options = ReadOptions()
        self._options.set_iterate_upper_bound(end)
        self.due_s = 0.0
        if not cached:
            self.due_s = monotonic() + UNCACHED_SCAN_S
            self._options.fill_cache(False)  # pyright: ignore[reportCallIssue] - a wrong stub
        self.rows: RdictIter | None = family.rows.iter(self._options)

    def has_more(self) -> bool:
        return self.rows is not None and self.rows.valid()

    def close(self) -> None:
        """Drop the iterator before the options and bounds that it points into.

        The store cannot close until then.
        """
        self.rows = None


def _rows(
    iterator: _BoundedIterator,
    prefix_length: int,
    rows_max: int,
    bytes_max: int,
    reverse: bool,
    keys_only: bool,
) -> list[tuple[bytes, bytes]]:
    """Read rows until a limit is reached. The first row is read even if it exceeds `bytes_max`."""
    rows = iterator.rows
    assert rows is not None
    if reverse:
        rows.seek_to_last()
    else:
        rows.seek(iterator.start)
    advance, key_of, value_of = rows.prev if reverse else rows.next, rows.key, rows.value
    found: list[tuple[bytes, bytes]] = []
    size_bytes, due_s = 0, iterator.due_s
    while (key := key_of()) is not None:
        if reverse and key < iterator.start:  # No bound stops an iterator that goes backwards.
            break
        key, value = key[prefix_length:], b"" if keys_only else value_of()
        size_bytes += len(key) + len(value)
        if size_bytes > bytes_max and found:
            break
        found.append((key, value))
        if len(found) >= rows_max or size_bytes >= bytes_max:  # the next may be a large one
            break
        if due_s and len(value) >= LOG_BLOB_BYTES_MIN and monotonic() > due_s:
            break
        advance()
    # An iterator that hits corruption just becomes invalid. Only its status has the error.
    rows.status()
    return found

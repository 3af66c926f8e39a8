"""Reads the rows of one loglet from a database that cannot read all of its files.

    stored      [1 . 4)[4 . 7)[7 . 9)[9 . . 13)[13 . 15)
    unreadable         ▒▒▒▒▒▒▒▒▒▒▒▒▒▒
    salvaged    [1 . 4)[4 empty row   [9 . . 13)[13 . 15)

An empty row takes the place of what cannot be read. It is a corrupted run like any other: reads of
it fail, and `row_repair` restores it. So the server never denies records that it has confirmed.

A scan merges all files, so one bad block also hides the rows of other files in its range of keys.
A read of a single key skips files that lack the key, and still finds those rows.

Driven by `rewrite`.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import suppress
from typing import Final

from restate_node.roles.log_server.log_store import DATA, Rows, position_of, run_key, tail_of_row
from restate_node.runtime.ports import KeyValueStore, StoreCorrupted
from restate_node.types.ids import LogletId
from restate_node.types.log.offsets import OFFSET_MAX, OLDEST_OFFSET, LogletOffset

PAGE_ROWS_MAX: Final = 512
PAGE_BYTES_MAX: Final = 1024 * 1024
PROBES_PER_STEP: Final = 128
MISSES_MAX: Final = 1024
PROBES_MAX: Final = 16 * 1024
"""The most offsets after a corrupted one that are tried one by one. The search stops earlier when
`MISSES_MAX` in a row have no row. Later offsets are skipped in growing steps."""


class SalvageReader:
    """Reads the rows of one loglet from a database with corrupted files."""

    def __init__(
        self, store: KeyValueStore, loglet: LogletId, trim_point: LogletOffset, *, is_gapless: bool
    ) -> None:
        """Prepare the reader. `is_gapless` says that the loglet's records have no gaps."""
        self._is_gapless = is_gapless
        self._store = store
        self._loglet = loglet
        self._trim_point = trim_point

    def pages(self) -> Iterator[Rows]:
        """Yield the rows in order, in pages that are quick to read and may be empty.

        Raises StoreError.
        """
        position, tail = 0, int(OLDEST_OFFSET)
        while position <= OFFSET_MAX:
            rows = self._scan(position, PAGE_ROWS_MAX)
            if rows is None:
                rows = self._scan(position, 1)
            if rows is None:
                position = max(position, self._trim_point + 1)
                rows = self._get(position)
                if not rows and not (self._is_gapless and position == tail):
                    rows = None  # Unreadable rows may follow a gap.
            if rows is None:
                yield [(run_key(self._loglet, position), b"")]
                position = yield from self._next_readable(position + 1)
            elif rows:
                yield rows
                tail = tail_of_row(*rows[-1])
                position = tail or position_of(rows[-1][0])[1] + 1
            else:
                return

    def _next_readable(self, first: int) -> Generator[Rows, None, int]:
        last_row = first
        for offset in range(first, min(first + PROBES_MAX, OFFSET_MAX + 1)):
            if (offset - first) % PROBES_PER_STEP == 0:
                yield []
                if self._scan(offset, 1) is not None:
                    return offset
            if rows := self._get(offset):
                return offset
            if rows is None:
                last_row = offset
            elif offset - last_row >= MISSES_MAX:
                break
        start = last_row + MISSES_MAX
        while start <= OFFSET_MAX and self._scan(start, 1) is None:
            start += start - first
        return start

    def _scan(self, first: int, rows_max: int) -> Rows | None:
        """The rows from this offset on; None if the scan finds corruption."""
        start, end = run_key(self._loglet, first), run_key(self._loglet, OFFSET_MAX + 1)
        with suppress(StoreCorrupted):
            return self._store.scan(
                DATA, start, end, rows_max=rows_max, bytes_max=PAGE_BYTES_MAX, cached=False
            )
        return None

    def _get(self, offset: int) -> Rows | None:
        """The row, if it exists. None if the read finds corruption."""
        key = run_key(self._loglet, offset)
        with suppress(StoreCorrupted):
            value = self._store.get(DATA, key)
            return [] if value is None else [(key, value)]
        return None

"""Scans the rows of several partitions, page by page.

    PartitionScan    reads of a scan ─┬▶ page of partition 0 ─▶ rows, go on behind `after`
                                      ├▶ page of partition 1 ─▶ rows, that was the last
                                      └▶ … at most PAGES_AT_ONCE_MAX under way

    SortedScan       partition 0   9 7 │ 4 …       the merge gives 9 8 7, then a page of 0 is due;
                     partition 1   8 6 5 │ …       partition 2 is not read before the merge reaches
                     partition 2   │ at most 3     its bound

A scan holds at most a few pages for each partition; the next are read when the reader wants more.
Large rows, such as journal entries of megabytes, come one at a time in all scans of a node.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from heapq import heapify, heappop, heapreplace
from itertools import chain, islice
from operator import attrgetter
from typing import Any, Final

from msgspec.structs import replace

from restate_node.roles.admin.sql.planning.read_plan import plan_reads
from restate_node.roles.admin.sql.sources import MissingNode, OnlyByKey, Restriction, RowScan
from restate_node.runtime.memory_budget import Reservation
from restate_node.types.ids import PartitionId
from restate_node.types.messages.invocations import Reading, ReadRows, Rows
from restate_node.types.partitions import PartitionTable
from restate_node.types.sql_table import SqlTable

PAGES_AT_ONCE_MAX: Final = 8
FIRST_ROWS: Final = 2
"""The extra rows in a partition's first page, beyond its expected share, since shares differ."""
ROW_BYTES_MAX: Final = 256 * 1024
"""The size limit for rows that are read in pages."""
FIRST_PAGE_ROWS: Final = 256
"""The rows in a partition's first page by key. A query with a limit often needs no more."""
PAGE_ROWS_MAX: Final = 4096
GROWTH: Final = 2
"""A partition's next page grows by this factor if it had more rows than expected."""
PORTION_ROWS_MAX: Final = 256
"""A sorted scan collects rows up to this number, because each portion costs its reader time."""

ReadPage = Callable[[ReadRows], Awaitable[Rows]]
"""Raises RowsUnavailable. The rows have the requested columns."""
FindBounds = Callable[[Sequence[ReadRows]], Awaitable[Mapping[PartitionId, int]]]
"""Returns the time at which each partition's rows begin. It may leave partitions out."""


def open_scan(
    read_page: ReadPage,
    table: SqlTable,
    restriction: Restriction,
    partitions: PartitionTable,
    memory: Reservation,
    find_bounds: FindBounds,
) -> RowScan:
    """Open the scan that the restriction requests. Raises OnlyByKey."""
    reads, reading = plan_reads(table, restriction, partitions), restriction.reading
    if reading is Reading.BY_KEY:
        return PartitionScan(read_page, reads, memory, is_exact=False, first=restriction.first)
    if not reads or any(read.reading is not reading for read in reads):
        raise OnlyByKey
    if reading in (Reading.COUNTED, Reading.COUNTED_BUT_INVOKED, Reading.ONE_OF_EACH_KEY):
        return PartitionScan(read_page, reads, memory, is_exact=True)
    return SortedScan(
        read_page, find_bounds, table, reads, restriction.first, restriction.with_ties
    )


async def read_pages(
    read_page: ReadPage, reads: Sequence[ReadRows], *, is_exact: bool
) -> list[Rows]:
    """Read all pages at once. Raises RowsUnavailable, and with `is_exact` also OnlyByKey."""
    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(_page(read_page, read)) for read in reads]
    except ExceptionGroup as failures:
        raise failures.exceptions[0] from None
    pages = [task.result() for task in tasks]
    if is_exact and any(p.reading is not r.reading for p, r in zip(pages, reads, strict=True)):
        raise OnlyByKey
    return pages


async def _page(read_page: ReadPage, read: ReadRows) -> Rows:
    return await read_page(read)


class PartitionScan:
    """Scans partitions page by page, and returns their rows in any order."""

    missing: Sequence[MissingNode] = ()
    is_narrow = True

    def __init__(
        self,
        read_page: ReadPage,
        reads: list[ReadRows],
        memory: Reservation,
        *,
        is_exact: bool,
        first: int = 0,
    ) -> None:
        """Scan these reads. With `is_exact`, reject rows that were not read as requested. `first`
        has the same meaning as in `Restriction`.
        """
        self._first = first
        self._read_page = read_page
        self._reads = [
            replace(read, rows_max=FIRST_PAGE_ROWS, row_bytes_max=ROW_BYTES_MAX) for read in reads
        ]
        self._memory = memory
        self._is_exact = is_exact
        self._returned_rows = 0

    async def next_rows(self) -> list[list[Any]] | None:
        self._memory.clear()  # the reader has passed on the rows before
        rows: list[list[Any]] = []
        pages = 0
        while self._reads and (not rows or self._may_read_ahead(len(rows), pages)):
            pages = (pages if rows else 0) + len(self._reads)
            rows += await self._round()
        self._returned_rows += len(rows)
        return rows or None

    def _may_read_ahead(self, rows: int, pages: int) -> bool:
        """Whether to add a round to a portion, since each portion costs its reader time.

        Portions of few partitions double, so a reader that stops early wastes at most half.
        """
        if rows >= self._returned_rows or pages + len(self._reads) > PAGES_AT_ONCE_MAX:
            return False
        return all(read.row_bytes_max == ROW_BYTES_MAX for read in self._reads)

    def close(self) -> None:
        self._reads = []
        self._memory.clear()

    async def _round(self) -> list[list[Any]]:
        self._reads.sort(key=lambda read: -read.row_bytes_max)
        row_bytes = self._reads[0].row_bytes_max
        at_once = PAGES_AT_ONCE_MAX if row_bytes == ROW_BYTES_MAX else 1
        if at_once == 1:
            await self._memory.hold(row_bytes)
        asked, rest = self._reads[:at_once], self._reads[at_once:]
        if (wanted := self._first - self._returned_rows) > 0:
            share = FIRST_ROWS + wanted // len(asked)
            asked = [r if r.after else replace(r, rows_max=min(r.rows_max, share)) for r in asked]
        pages = await read_pages(self._read_page, asked, is_exact=self._is_exact)
        unfinished = [
            replace(
                read,
                after=page.after,
                rows_max=PAGE_ROWS_MAX,
                reading=page.reading,
                row_bytes_max=max(ROW_BYTES_MAX, page.large_row_bytes),
            )
            for read, page in zip(asked, pages, strict=True)
            if page.after is not None
        ]
        self._reads = unfinished + rest
        return list(chain.from_iterable(page.rows for page in pages))


class _PartitionCursor:
    """One partition of a sorted scan."""

    def __init__(self, read: ReadRows) -> None:
        self.read: ReadRows | None = read
        """The next read; None if no rows follow `rows`."""
        self.rows: deque[list[Any]] = deque()
        self.sort_key = -math.inf
        """The sort key of its next row. While `rows` is empty, this is a lower bound."""
        self.has_supplied = False


class SortedScan:
    """Rows by the time at which their invocations were created or modified."""

    missing: Sequence[MissingNode] = ()
    is_narrow = True

    def __init__(
        self,
        read_page: ReadPage,
        find_bounds: FindBounds,
        table: SqlTable,
        reads: list[ReadRows],
        first: int,
        with_ties: bool = True,
    ) -> None:
        """`first` and `with_ties` have the same meaning as in `Restriction`."""
        assert reads, "a sorted scan reads something"
        self._read_page = read_page
        self._find_bounds = find_bounds
        columns = table.names if reads[0].columns is None else reads[0].columns
        reading = reads[0].reading
        self._sign = -1 if reading in (Reading.NEWEST_FIRST, Reading.LAST_CHANGED_FIRST) else 1
        is_changed = reading in (Reading.LAST_CHANGED_FIRST, Reading.FIRST_CHANGED_FIRST)
        self._time = columns.index("modified_at" if is_changed else "created_at")
        self._first = first
        self._with_ties = with_ties
        self._portion_rows = min(first + 1, PORTION_ROWS_MAX)
        """How many rows a portion has: one more than asked for. The extra row shows the reader
        whether further rows have the same time as the last wanted row."""
        share = FIRST_ROWS + first // len(reads)
        self._unopened = [replace(read, rows_max=share) for read in reads]
        self._parts: list[_PartitionCursor] = []

    async def next_rows(self) -> list[list[Any]] | None:
        if self._unopened:
            await self._open()
        rows = self._merged()
        while any(part.read for part in self._parts) and (key := self._last_key(rows)) is not None:
            await self._fill(key)
            rows += self._merged()
        return rows or None

    def close(self) -> None:
        self._unopened, self._parts = [], []

    async def _open(self) -> None:
        reads, self._unopened = self._unopened, []
        self._parts = parts = [_PartitionCursor(read) for read in reads]
        bounds = await self._find_bounds(reads)
        for part, read in zip(parts, reads, strict=True):
            if read.partition in bounds:
                part.sort_key = self._sign * bounds[read.partition]

    def _last_key(self, rows: list[list[Any]]) -> float | None:
        """The sort key up to which the scan must still read to complete this portion of rows.

        None if the portion is complete. Rows with equal keys are common, because a busy node
        creates many in one millisecond.
        """
        if (wanted := self._portion_rows - len(rows)) > 0:
            known = (row for part in self._parts for row in islice(part.rows, wanted))
            keys = sorted(map(self._key, known))
            return keys[wanted - 1] if len(keys) >= wanted else math.inf
        if not self._with_ties or len(rows) >= PORTION_ROWS_MAX:
            return None
        key = self._key(rows[self._first - 1])
        return key if self._key(rows[-1]) == key else None

    async def _fill(self, last_key: float) -> None:
        """Read the next page of the partitions for which the merge is waiting.

        The pages end at the time bound of the next partition in order. Consecutive calls tend to go
        to one partition, so a round reads only as many partitions as have supplied rows so far.
        """
        suppliers = sum(part.has_supplied for part in self._parts)
        unread = (part for part in self._parts if part.read and not part.rows)
        first, *others = sorted(unread, key=attrgetter("sort_key"))
        more = min(max(1, suppliers), PAGES_AT_ONCE_MAX) - 1
        due = [first, *(part for part in others[:more] if part.sort_key <= last_key)]
        through = min([last_key, *(part.sort_key for part in others[len(due) - 1 :])])
        through_ms = self._sign * int(through) if math.isfinite(through) else None
        reads = [replace(part.read, through_ms=through_ms) for part in due if part.read]
        pages = await read_pages(self._read_page, reads, is_exact=True)
        for part, read, page in zip(due, reads, pages, strict=True):
            part.rows.extend(page.rows)
            self._advance(part)
            part.read = None
            if page.after is not None:
                rows_max = min(read.rows_max * GROWTH, PORTION_ROWS_MAX)
                part.read = replace(read, after=page.after, rows_max=rows_max)

    def _merged(self) -> list[list[Any]]:
        """Merge rows until the next one may be in a page that is not read yet."""
        merged: list[list[Any]] = []
        parts = self._parts
        heads = [(part.sort_key, at) for at, part in enumerate(parts) if part.rows or part.read]
        heapify(heads)
        while heads and (part := parts[heads[0][1]]).rows:
            merged.append(part.rows.popleft())
            part.has_supplied = True
            self._advance(part)
            if part.rows or part.read:
                heapreplace(heads, (part.sort_key, heads[0][1]))
            else:
                heappop(heads)
        return merged

    def _advance(self, part: _PartitionCursor) -> None:
        if part.rows:
            part.sort_key = self._key(part.rows[0])

    def _key(self, row: list[Any]) -> int:
        return self._sign * row[self._time]

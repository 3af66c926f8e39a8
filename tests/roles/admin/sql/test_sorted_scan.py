"""A short list needs few pages, and reaches its reader in one portion."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from restate_node.roles.admin.sql.partition_scans import SortedScan
from restate_node.types.introspection import SYS_INVOCATION
from restate_node.types.invocation_messages import Reading, ReadRows, Rows

PARTITIONS = 24
INVOCATIONS = 2400
FIRST = 50


@pytest.mark.parametrize(
    ("partition_of", "further_pages"),
    [
        pytest.param(lambda at_ms: at_ms % PARTITIONS, 0, id="spread evenly"),
        pytest.param(lambda at_ms: at_ms // 100, 1, id="in series"),
    ],
)
async def test_the_newest_rows_need_few_pages(
    partition_of: Callable[[int], int], further_pages: int
) -> None:
    """Goal: one page for each partition, and one more for a partition that has all the rows.
    Method: count the pages behind the first portion.
    """
    pages: list[ReadRows] = []

    async def read_page(read: ReadRows) -> Rows:
        pages.append(read)
        older = reversed(range(int(read.after or INVOCATIONS)))
        times = [at_ms for at_ms in older if partition_of(at_ms) == read.partition][: read.rows_max]
        return Rows([[at_ms] for at_ms in times], b"%d" % times[-1], read.reading)

    reads = [
        ReadRows(number, SYS_INVOCATION.name, columns=("created_at",), reading=Reading.NEWEST_FIRST)
        for number in range(PARTITIONS)
    ]
    rows = await SortedScan(read_page, SYS_INVOCATION, reads, FIRST).next_rows()
    assert rows is not None and len(rows) > FIRST
    assert rows == [[INVOCATIONS - 1 - place] for place in range(len(rows))]
    assert len(pages) == PARTITIONS + further_pages

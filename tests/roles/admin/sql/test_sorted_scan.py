"""A sorted scan merges the pages of partitions. A short list needs few of them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random

import pytest

from restate_node.protocol.partition.invocation_groups import SortOrder
from restate_node.roles.admin.sql.partition_scans import SortedScan
from restate_node.roles.worker.queries.invocation_lists import INVOCATIONS_MAX
from restate_node.types.introspection import SYS_INVOCATION
from restate_node.types.messages.invocations import Reading, ReadRows, Rows
from restate_node.wire.rpc_catalog import encode

FIRST = 50


class Leaders:
    """Partitions that have these times, in the order of the reading."""

    def __init__(self, times: list[list[int]], bounds: dict[int, int]) -> None:
        self._times = times
        self._bounds = bounds
        self.pages = 0

    def scan(self, reading: Reading, with_ties: bool = True) -> SortedScan:
        reads = [
            ReadRows(number, SYS_INVOCATION.name, columns=("created_at",), reading=reading)
            for number in range(len(self._times))
        ]
        return SortedScan(self._page, self._find_bounds, SYS_INVOCATION, reads, FIRST, with_ties)

    async def _find_bounds(self, _: Sequence[ReadRows]) -> dict[int, int]:
        return self._bounds

    async def _page(self, read: ReadRows) -> Rows:
        self.pages += 1
        encode(read)
        times, start = self._times[read.partition], int(read.after or 0)
        stop = start + read.rows_max
        if read.through_ms is not None:
            order = SortOrder(read.reading is Reading.NEWEST_FIRST)
            stop = max(stop, sum(not order.is_beyond(at, read.through_ms) for at in times) + 1)
        stop = min(stop, start + INVOCATIONS_MAX)
        after = b"%d" % stop if stop <= len(times) else None
        return Rows([[at_ms] for at_ms in times[start:stop]], after, read.reading)


@pytest.mark.parametrize(
    ("partitions", "partition_of", "pages"),
    [
        pytest.param(24, lambda at_ms: at_ms % 24, 24, id="spread evenly"),
        pytest.param(240, lambda at_ms: at_ms % 240, 56, id="more partitions than rows"),
        pytest.param(24, lambda at_ms: at_ms // 100, 1, id="in series"),
    ],
)
async def test_the_newest_rows_need_few_pages(
    partitions: int, partition_of: Callable[[int], int], pages: int
) -> None:
    """Goal: the rows come in one portion, and most pages are of partitions that have some of them.
    How: count the pages behind the first portion.
    """
    newest = range(2399, -1, -1)
    times = [[at for at in newest if partition_of(at) == number] for number in range(partitions)]
    leaders = Leaders(times, {number: own[0] for number, own in enumerate(times)})
    rows = await leaders.scan(Reading.NEWEST_FIRST).next_rows()
    assert rows is not None and len(rows) > FIRST
    assert rows == [[at_ms] for at_ms in newest[: len(rows)]]
    assert leaders.pages == pages


async def test_rows_of_the_same_millisecond_come_in_the_first_portion() -> None:
    """Goal: the reader needs no second portion to see where the time of its last row ends. How:
    calls arrive in batches of 40, and each batch goes to the next partition.
    """
    times = [[100 - number] * 40 + [50 - number] * 40 for number in range(24)]
    leaders = Leaders(times, {number: own[0] for number, own in enumerate(times)})
    rows = await leaders.scan(Reading.NEWEST_FIRST).next_rows()
    assert rows is not None and rows[:81] == [[100]] * 40 + [[99]] * 40 + [[98]]
    assert leaders.pages <= 4


async def test_ties_are_read_only_if_the_reader_needs_them() -> None:
    """Goal: a sort by one key is short also if all rows have one time. How: count the rows."""
    for with_ties, count in ((False, INVOCATIONS_MAX), (True, 200)):
        scan = Leaders([[7] * 200, [6]], {0: 7, 1: 6}).scan(Reading.NEWEST_FIRST, with_ties)
        rows = await scan.next_rows()
        assert rows is not None and rows.count([7]) == count


@pytest.mark.parametrize("reading", [Reading.NEWEST_FIRST, Reading.OLDEST_FIRST])
async def test_all_rows_come_in_order(reading: Reading) -> None:
    """Goal: bounds change no result. How: random partitions with equal times, some of them
    empty, whose bounds are exact, loose or missing.
    """
    is_falling = reading is Reading.NEWEST_FIRST
    for rng in map(Random, range(100)):
        sizes = [rng.choice([0, 1, 5, 80]) for _ in range(rng.randint(1, 12))]
        times = [sorted(rng.choices(range(10, 60), k=size), reverse=is_falling) for size in sizes]
        bounds = {
            number: (own[0] if own else 30) + rng.choice([0, 5]) * (1 if is_falling else -1)
            for number, own in enumerate(times)
            if rng.random() < 0.8
        }
        scan, found = Leaders(times, bounds).scan(reading), []
        while (rows := await scan.next_rows()) is not None:
            found += [at_ms for [at_ms] in rows]
        assert found == sorted((at for own in times for at in own), reverse=is_falling)


async def test_a_long_list_sends_requests_that_can_be_encoded() -> None:
    """Goal: pages stop growing, so their size fits into a message to another node. How: read
    more than a hundred pages of one partition.
    """
    leaders = Leaders([list(range(20_000))], {})
    scan, count = leaders.scan(Reading.OLDEST_FIRST), 0
    while (rows := await scan.next_rows()) is not None:
        count += len(rows)
    assert count == 20_000

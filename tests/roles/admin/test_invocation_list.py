"""The list of invocations that needs no SQL."""

from __future__ import annotations

import pytest

from restate_node.roles.admin.invocation_list import InvocationList
from restate_node.runtime.watch import Watch
from restate_node.types.execution.invocation_filters import Selection
from restate_node.types.messages.invocations import Reading
from restate_node.types.partitions import PartitionTable
from tests.roles.worker.queries.listed_rows import Leaders


class Calls:
    """Passes requests to the leaders of three partitions, and counts the rows."""

    def __init__(self, leaders: Leaders) -> None:
        self.leaders, self.table, self.rows = leaders, PartitionTable.equal_ranges(3), []

    async def call(self, key, request, _):
        page = await self.leaders.page(request(self.table.partition_of(key).id))
        self.rows.append(len(page.rows))
        return page


@pytest.mark.parametrize("indexed", [1, 3])
@pytest.mark.parametrize("reading", [Reading.NEWEST_FIRST, Reading.OLDEST_FIRST])
async def test_later_partitions_return_only_rows_that_may_be_listed(
    reading: Reading, indexed: int
) -> None:
    """Goal: a short list is the start of the whole one, for fewer rows. How: many equal times."""
    calls = Calls(Leaders(0, indexed, writes=40, keys=300))
    listed, condition = InvocationList(calls, Watch(calls.table)), Selection().condition()
    whole = await listed.selected(condition, 1000, reading)
    calls.rows.clear()
    assert await listed.selected(condition, 10, reading) == whole[:10]
    assert (sum(calls.rows[-2:]) < calls.rows[0]) == (indexed == 3)

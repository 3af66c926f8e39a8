"""Queries for the first keys in the state of one object, as the state editor sends them."""

from __future__ import annotations

import pytest

from restate_node.protocol.partition.rows.tables import StateOwner, write_state
from restate_node.types.partition_keys import partition_key_of_key, partition_key_of_scope
from restate_node.types.partitions import PartitionTable
from tests.roles.admin.sql.sql_world import engine_of, rows_of
from tests.roles.worker.queries.listed_rows import Leaders

NAMES = {None: [f"k{number}" for number in range(600)], "s": [f"é{n}" for n in range(600)]}
NAMES["t"] = ["a", "ü"]


class CountingLeaders(Leaders):
    """Leaders with one object in each scope, which count the rows that they return."""

    def __init__(self) -> None:
        super().__init__(0, indexed=3, writes=0)
        self.rows = 0
        for scope, names in NAMES.items():
            key = partition_key_of_key("big") if scope is None else partition_key_of_scope(scope)
            tables = self.tables[PartitionTable.equal_ranges(3).partition_of(key).id]
            owner = StateOwner(key, "Counter", "big", scope)
            tables.write([write_state(owner, name, b"") for name in names])

    async def page(self, request):
        page = await super().page(request)
        self.rows += len(page.rows)
        return page


@pytest.mark.parametrize(
    ("condition", "order", "wanted", "is_short"),
    [
        ("scope is null", "key", sorted(NAMES[None]), True),
        ("scope = 's'", "key", sorted(NAMES["s"]), True),
        ("scope is null and key > 'k9'", "key", ["k90", "k91", "k92"], False),
        ("scope is null and key like '%99'", "key", ["k199", "k299", "k399"], False),
        ("scope is null", "key desc", ["k99", "k98", "k97"], False),
        ("key is not null", "key", ["a", "k0", "k1"], False),
        ("scope in ('s', 't')", "key", ["a", "é0", "é1"], False),
    ],
)
async def test_the_scan_ends_early_only_within_one_object(
    condition: str, order: str, wanted: list[str], is_short: bool
) -> None:
    """Goal: the first keys do not cost the whole state, and no other answer changes. How: table."""
    leaders = CountingLeaders()
    where = f"service_name = 'Counter' and service_key = 'big' and {condition}"
    sql = f"select key from state where {where} order by {order} limit 3"
    assert [row["key"] for row in await rows_of(engine_of(leaders), sql)] == wanted[:3]
    assert (leaders.rows < 600) == is_short

"""The rows that span a partition are divided correctly. The simulator moves the others."""

from __future__ import annotations

import re
from itertools import pairwise

import pytest

from restate_node.protocol.backup.split import PartitionSplit, children_of
from restate_node.protocol.partition.rows import backlog_table, bookmark_table, tables
from restate_node.protocol.partition.rows.tables import CorruptTable, Mutation
from restate_node.protocol.partition.rows.transaction import Transaction
from restate_node.types.cooperative import at_once
from restate_node.types.execution.invocations import Invocation, partition_key_of_id, raw_id
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.partitions import PARTITION_KEY_MAX, PartitionTable
from tests.conventions.sources import ROOT

PARENT = PartitionTable.equal_ranges(1).partitions[0]
CHILDREN = PartitionTable(1, {child.id: child for child in children_of(PARENT, 3)})
PRODUCER = b"p" * 16


class NoRows:
    def get(self, key: bytes) -> None:
        return None

    def scan(self, start: bytes, end: bytes, *, rows_max: int) -> list[tuple[bytes, bytes]]:
        return []


def divided(rows: Transaction) -> dict[int, Transaction]:
    children = {number: Transaction(NoRows()) for number in CHILDREN.partitions}
    at_once(PartitionSplit(PARENT.id, rows, CHILDREN, children).steps())
    return children


@pytest.mark.parametrize(("count", "factor"), [(1, 2), (3, 7), (24, 3)])
def test_children_cover_all_keys(count: int, factor: int) -> None:
    """Goal: their ids count up with their keys, and no key is left out."""
    parents = PartitionTable.equal_ranges(count).partitions.values()
    children = [child for parent in parents for child in children_of(parent, factor)]
    assert [child.id for child in children] == list(range(count * factor))
    assert (children[0].key_range.start, children[-1].key_range.end) == (0, PARTITION_KEY_MAX)
    assert all(a.key_range.end + 1 == b.key_range.start for a, b in pairwise(children))


def test_a_producer_continues_in_all_children() -> None:
    """Goal: each child has its calls of the backlog in order, and drops the offsets so far."""
    target = Target(TargetKind.SERVICE, "S", "h")
    calls = [
        Invocation(id=raw_id(n * 0x9E3779B97F4A7C15 % 2**64, n), target=target, argument=b"")
        for n in range(30)
    ]
    rows = Transaction(NoRows())
    for first in range(0, 30, 10):
        rows.put(backlog_table.push(rows, PRODUCER, calls[first : first + 10]))
    rows.put([tables.write_highest(0, PRODUCER, (0, 29)), tables.write_highest(0, 5, (0, 8))])
    rows.put([bookmark_table.write_bookmark(PRODUCER, 29, b"mark")])
    for number, child in divided(rows).items():
        waiting: list[Invocation] = []
        while (popped := backlog_table.pop(child, PRODUCER))[0]:
            waiting += popped[0]
            child.put(popped[1])
        keys = CHILDREN.partitions[number].key_range
        assert waiting == [call for call in calls if partition_key_of_id(call.id) in keys] != []
        last = bookmark_table.read_last_record(child, number, PRODUCER)
        assert (last.offset, last.bookmark) == (29, b"mark")
        assert list(tables.senders(child, number)) == []


def test_every_kind_of_row_has_a_rule() -> None:
    """Goal: a new table is not dropped in silence. How: the kinds in the sources."""
    sources = (ROOT / "restate_node" / "protocol" / "partition").rglob("*.py")
    kinds = {k for path in sources for k in re.findall(r': Final = b"([a-w]\w)"', path.read_text())}
    assert len(kinds) > 20
    without_rule = set()
    for kind in kinds:
        rows = Transaction(NoRows())
        rows.put([Mutation(kind.encode() + bytes(64), b"")])
        try:
            divided(rows)
        except CorruptTable as error:
            without_rule |= {kind} if "cannot be divided" in str(error) else set()
    assert without_rule == {"ob"}  # outboxes are empty

"""What it costs to read the index of invocations."""

from __future__ import annotations

from collections import Counter
from itertools import chain, islice
from random import Random

import pytest

from restate_node.protocol.partition import invocation_index
from restate_node.protocol.partition.invocation_groups import SortOrder, in_order
from restate_node.protocol.partition.invocation_index import InvocationIndex
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import (
    InvocationRecord,
    write_invocation,
    write_running,
)
from restate_node.types.execution.invocations import Retention, raw_id
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.log.offsets import Lsn
from tests.protocol.partition.ledger import Rows

GROUPS = 200


class Tables(Rows):
    """Counts the searches for rows."""

    polls = 0

    def scan(self, start: bytes, end: bytes, *, rows_max: int) -> list[tuple[bytes, bytes]]:
        self.polls += 1
        return super().scan(start, end, rows_max=rows_max)

    def scan_back(self, start: bytes, end: bytes, *, rows_max: int) -> list[tuple[bytes, bytes]]:
        self.polls += 1
        keys = sorted((key for key in self.rows if start <= key < end), reverse=True)
        return [(key, self.rows[key]) for key in keys[:rows_max]]


def test_the_newest_are_found_without_looking_into_all_groups() -> None:
    """Goal: a list costs the same with one handler and with hundreds. How: each handler was called
    twice, one after the other; count the looks for the first three of either end.
    """
    tables = Tables()
    index = InvocationIndex(tables, Lsn(0))
    for number in range(2 * GROUPS):
        target = Target(TargetKind.SERVICE, "Greeter", f"greet{number // 2}")
        record = InvocationRecord(Stage.PAUSED, target, number, number, 1, Retention())
        mutation = write_invocation(raw_id(1, number), record)
        change = index.change([mutation], tables.get, Lsn(number + 1))
        tables.write([mutation, *change.mutations])
        index.written(change)
    for newest_first in (True, False):
        tables.polls = 0
        found = in_order(tables, index.open_groups.values(), SortOrder(newest_first))
        times = [member.at_ms for member in islice(found, 3)]
        last = 2 * GROUPS - 1
        assert times == ([last, last - 1, last - 2] if newest_first else [0, 1, 2])
        assert tables.polls < 10


def test_only_groups_with_unfinished_invocations_are_open() -> None:
    """Goal: a list of open calls tests no other group, also after a restart."""
    tables = Tables()
    index = InvocationIndex(tables, Lsn(0))
    steps = (("a", Stage.PAUSED), ("b", Stage.PAUSED), ("a", Stage.COMPLETED))
    for lsn, (handler, stage) in enumerate(steps, 1):
        target = Target(TargetKind.SERVICE, "Greeter", handler)
        record = InvocationRecord(stage, target, 1, lsn, 1, Retention())
        mutation = write_invocation(raw_id(1, ord(handler)), record)
        change = index.change([mutation], tables.get, Lsn(lsn))
        tables.write([mutation, *change.mutations])
        index.written(change)
    for one in (index, InvocationIndex(tables, Lsn(len(steps)))):
        assert [(key.handler, key.stage) for key in one.open_groups] == [("b", Stage.PAUSED)]


@pytest.mark.parametrize("seed", range(5))
def test_a_new_group_takes_the_row_of_an_empty_one(seed: int) -> None:
    """Goal: groups do not pile up, and 0.15.0 can number further ones. How: five invocations move
    among a hundred groups, several in one write, with restarts.
    """
    rng, tables, records = Random(seed), Tables(), dict[int, InvocationRecord]()
    index = InvocationIndex(tables, Lsn(0))
    for lsn in range(1, 200):
        mutations, now_ms = [], lsn * invocation_index.PERIOD_MS
        for number in rng.sample(range(5), rng.randrange(1, 6)):
            target = Target(TargetKind.SERVICE, f"S{rng.randrange(2) + lsn // 4}", "greet")
            stage = rng.choice([Stage.PAUSED, Stage.COMPLETED])
            records[number] = InvocationRecord(stage, target, now_ms, now_ms, 1, Retention(1))
            mutations.append(write_invocation(raw_id(1, number), records[number]))
        change = index.change(mutations, tables.get, Lsn(lsn))
        tables.write([*mutations, *change.mutations])
        index.written(change)
        if rng.random() < 0.2:
            index = InvocationIndex(tables, Lsn(lsn))
        groups = chain(index.open_groups.items(), *(g.items() for g in index.ended_groups.values()))
        assert {
            one.invocation: (traits.stage, traits.service)
            for traits, group in groups
            for one in in_order(tables, [group], SortOrder(newest_first=True))
        } == {raw_id(1, n): (one.stage, one.target.service) for n, one in records.items()}
        assert index.size == len(records)
        recent = {traits.service for some in index.ended_since(now_ms) for traits in some}
        ended = [one for one in records.values() if one.stage is Stage.COMPLETED]
        totals = {traits.service: total.size for traits, total in index.ended_totals.items()}
        assert totals == Counter(one.target.service for one in ended)
        assert recent == {one.target.service for one in ended if one.created_at_ms == now_ms}
        numbers = sorted(group.number for group in invocation_index._read_groups(tables).values())
        assert numbers == list(range(sum(key.startswith(b"xi\1") for key in tables.rows)))
    assert len(numbers) <= 10 and len(index.ended_groups) <= 5


def test_an_index_of_another_version_is_not_used(monkeypatch) -> None:
    """Goal: the store builds it anew. How: write with the version before, and open twice."""
    tables, version = Tables(), invocation_index.VERSION
    monkeypatch.setattr(invocation_index, "VERSION", version - 1)
    tables.write(InvocationIndex(tables, Lsn(0)).change([], tables.get, Lsn(1)).mutations)
    assert InvocationIndex(tables, Lsn(1)).is_complete
    monkeypatch.setattr(invocation_index, "VERSION", version)
    assert not InvocationIndex(tables, Lsn(1)).has_begun


@pytest.mark.parametrize("in_memory_max", [0, 3, 100])
def test_running_invocations_are_read_in_steps(in_memory_max: int, monkeypatch) -> None:
    """Goal: a store with hundreds of thousands of them opens at once, lists miss none, and few are
    in memory. How: open an index of ten; before each step one of them ends and another begins.
    """
    monkeypatch.setattr(invocation_index, "IN_MEMORY_MAX", in_memory_max)
    tables, lsn = Tables(), 0
    index = InvocationIndex(tables, Lsn(0))

    def write(number: int, stage: Stage) -> None:
        nonlocal lsn
        lsn += 1
        target = Target(TargetKind.SERVICE, "Greeter", "greet")
        record = InvocationRecord(stage, target, number, number, 1, Retention())
        row = write_invocation(raw_id(1, number), record)
        change = index.change([row], tables.get, Lsn(lsn))
        is_running = write_running(raw_id(1, number), stage is Stage.INVOKED)
        tables.write([row, is_running, *change.mutations])
        index.written(change)

    for number in range(10, 20):
        write(number, Stage.INVOKED)
    index = InvocationIndex(tables, Lsn(lsn))
    steps = 0
    while not index.is_complete:
        write(19 - steps, Stage.PAUSED)
        write(steps, Stage.INVOKED)
        index.read_invoked(tables)
        steps += 1
    assert steps > 1
    sizes, in_memory = Counter(), 0
    for traits, group in index.open_groups.items():
        assert len(list(in_order(tables, [group], SortOrder(newest_first=False)))) == group.size
        sizes[traits.stage] += group.size
        in_memory += group.size * traits.is_in_memory
    assert sizes == {Stage.INVOKED: 10, Stage.PAUSED: steps}
    # Those that were in memory before the store was opened come on top of the limit.
    assert min(in_memory_max, 10) <= in_memory <= 2 * in_memory_max

"""Invocations by time and by number: the index compared with the rows themselves."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from restate_node.protocol.partition import invocation_index
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import (
    InvocationRecord,
    write_invocation,
    write_running,
)
from restate_node.protocol.partition.rows.tables import Mutation, write_applied
from restate_node.roles.worker.queries.introspection import read_rows
from restate_node.roles.worker.queries.partition_view import PartitionView
from restate_node.roles.worker.replica.partition_store import FAMILY, PartitionStore, store_path
from restate_node.runtime.ports import Disk, StoreOptions
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.simulated.volume import SimVolume
from restate_node.types.execution.invocations import RawInvocationId, Retention, id_text, raw_id
from restate_node.types.introspection import COUNTED_COLUMNS, LISTED_TABLES
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.invocations import Reading, ReadRows
from tests.roles.worker.queries.listed_rows import TARGETS, P, some_record, view_of

ORDERS = {
    Reading.NEWEST_FIRST: ("created_at", True),
    Reading.OLDEST_FIRST: ("created_at", False),
    Reading.LAST_CHANGED_FIRST: ("modified_at", True),
    Reading.FIRST_CHANGED_FIRST: ("modified_at", False),
}


def commit(store: PartitionStore, rng: Random) -> None:
    """Some invocations begin, go on, end and are forgotten, within one write."""
    transaction = store.begin()
    transaction.put([write_applied(P, Lsn(store.applied + 1))])
    for _ in range(rng.randrange(5)):
        record = some_record(rng) if rng.random() < 0.8 else None
        transaction.put(rows_of(raw_id(rng.randrange(30), 1), record))
    store.commit(transaction)


def rows_of(invocation: RawInvocationId, record: InvocationRecord | None) -> list[Mutation]:
    """The table of running invocations has those that are invoked."""
    is_invoked = record is not None and record.stage is Stage.INVOKED
    return [write_invocation(invocation, record), write_running(invocation, is_invoked)]


def read(view: PartitionView, request: ReadRows) -> list[list[Any]]:
    """Read the rows of all pages."""
    rows: list[list[Any]] = []
    after: bytes | None = b""
    while after is not None:
        page = read_rows(view, replace(request, after=after))
        assert page.reading is request.reading
        rows, after = rows + page.rows, page.after
    return rows


def check(view: PartitionView, rng: Random) -> None:
    """Assert that the index agrees with the rows."""
    for name, table in LISTED_TABLES.items():
        at = {column: table.names.index(column) for column in ("id", "status")}
        stored = read(view, ReadRows(P, name))
        for reading, (column, is_newest) in ORDERS.items():
            time = table.names.index(column)
            listed = read(view, ReadRows(P, name, reading=reading, rows_max=rng.randrange(1, 9)))
            times = sorted((row[time] for row in stored), reverse=is_newest)
            assert [row[time] for row in listed] == times
            assert sorted(listed, key=str) == sorted(stored, key=str)
            if stored:
                through_ms = times[len(times) // 2]
                request = ReadRows(P, name, reading=reading, rows_max=1, through_ms=through_ms)
                beyond = times.index(through_ms) + times.count(through_ms)
                assert read_rows(view, request).rows == listed[: beyond + 1]
        wanted = {row[at["status"]] for row in stored if rng.random() < 0.5}
        request = ReadRows(P, name, statuses=tuple(wanted), reading=Reading.NEWEST_FIRST)
        ids = {row[at["id"]] for row in stored if row[at["status"]] in wanted}
        assert {row[at["id"]] for row in read(view, request)} == ids
        check_counts(view, name, stored, rng)


def check_counts(view: PartitionView, name: str, stored: list[list[Any]], rng: Random) -> None:
    names = LISTED_TABLES[name].names
    columns = tuple(sorted(c for c in COUNTED_COLUMNS if rng.random() < 0.6))
    by_columns = [names.index(column) for column in columns]
    counted: Counter[tuple[Any, ...]] = Counter()
    oldest: dict[tuple[Any, ...], int] = {}
    request = ReadRows(P, name, columns=(*columns, "created_at", "id"), reading=Reading.COUNTED)
    created_at, identity = names.index("created_at"), names.index("id")
    times = {row[identity]: row[created_at] for row in stored}
    for *row, count in read(view, request):
        *values, created_at_ms, invocation = row
        group = tuple(values)
        counted[group] += count
        oldest[group] = min(oldest.get(group, created_at_ms), created_at_ms)
        assert times[invocation] == created_at_ms
    groups = [tuple(row[at] for at in by_columns) for row in stored]
    assert counted == Counter(groups)
    for group, row in zip(groups, stored, strict=True):
        assert oldest[group] <= row[created_at]
        assert oldest[group] in times.values()


def run(main: Callable[[SimLoop, SimVolume], Awaitable[None]], seed: int) -> None:
    async def build(loop: SimLoop) -> None:
        await main(loop, SimVolume("node", loop.streams.stream("disk")))

    simulate(seed, build)


async def write_as_before(disk: Disk, rng: Random) -> None:
    """Apply records like a release that has no index."""
    options = StoreOptions((FAMILY,), write_ahead_log=False, write_buffer_bytes=1024)
    rows = disk.open_store(store_path(P), options)
    batch = rows.batch()
    for _ in range(rng.randrange(1, 5)):
        for row in rows_of(raw_id(rng.randrange(30), 1), some_record(rng)):
            if row.value is None:
                batch.delete(FAMILY, row.key)
            else:
                batch.put(FAMILY, row.key, row.value)
    applied = write_applied(P, Lsn(1000))
    batch.put(FAMILY, applied.key, applied.value or b"")
    rows.write(batch)
    await rows.flush()
    await rows.close()


@pytest.fixture(
    params=[*range(6), *(pytest.param(n, marks=pytest.mark.slow) for n in range(6, 12))]
)
def seed(request, monkeypatch) -> int:
    """With odd seeds, most running invocations do not fit into the memory of the index."""
    if request.param % 2:
        monkeypatch.setattr(invocation_index, "IN_MEMORY_MAX", request.param // 4)
    return request.param


@pytest.mark.slow_after(1)
@pytest.mark.medium
def test_the_index_agrees_with_the_rows(seed: int) -> None:
    """Goal: a list or a count from the index is that of a scan, whatever happened. How: random
    lives of invocations, a crash, then records that another release applied.
    """

    async def main(loop: SimLoop, volume: SimVolume) -> None:
        rng = Random(seed)
        process = loop.boot("node")
        store = await PartitionStore.open(SimDisk(volume, process), P)
        for _ in range(20):
            commit(store, rng)
            check(view_of(store.summaries, store.index, rng), rng)
            if rng.random() < 0.3:
                await store.flush()
        loop.kill(process)
        store = await PartitionStore.open(SimDisk(volume, loop.boot("node")), P)
        check(view_of(store.summaries, store.index, rng), rng)

    run(main, seed)


def test_the_index_is_built_anew_after_another_release(seed: int) -> None:
    """Goal: records that a release without index applied are in the lists again, and until then
    rows are read by key. How: such a write, then commits between the steps of the building.
    """

    async def main(loop: SimLoop, volume: SimVolume) -> None:
        rng = Random(seed)
        disk = SimDisk(volume, loop.boot("node"))
        store = await PartitionStore.open(disk, P)
        for _ in range(10):
            commit(store, rng)
        await store.flush()
        await store.close()
        await write_as_before(disk, rng)
        store = await PartitionStore.open(disk, P)
        view = view_of(store.summaries, store.index, rng)
        request = ReadRows(P, "sys_invocation", reading=Reading.NEWEST_FIRST)
        assert read_rows(view, request).reading is Reading.BY_KEY
        while not store.index.is_complete:
            store.build_index(rng.randrange(1, 6))
            commit(store, rng)
        check(view, rng)
        await store.flush()
        await store.close()
        store = await PartitionStore.open(disk, P)
        check(view_of(store.summaries, store.index, rng), rng)

    run(main, seed)


def test_the_index_is_completed_with_many_running_invocations() -> None:
    """Goal: lists use the index again after a restart. How: more than one page of them run."""

    async def main(loop: SimLoop, volume: SimVolume) -> None:
        disk = SimDisk(volume, loop.boot("node"))
        store = await PartitionStore.open(disk, P)
        transaction = store.begin()
        transaction.put([write_applied(P, Lsn(1))])
        record = InvocationRecord(Stage.INVOKED, TARGETS[0], 1, 1, 1, Retention(1000))
        for number in range(100):
            transaction.put(rows_of(raw_id(number, 1), record))
        store.commit(transaction)
        await store.flush()
        await store.close()
        store = await PartitionStore.open(disk, P)
        assert not store.index.is_complete
        store.build_index(100)
        assert store.index.is_complete

    run(main, 1)


def test_leaders_find_the_keys_of_a_service() -> None:
    """Goal: `restate services status` costs the same with any history of a key. How: three keys
    with many calls each; one key is forgotten, and another in part.
    """

    async def main(loop: SimLoop, volume: SimVolume) -> None:
        store = await PartitionStore.open(SimDisk(volume, loop.boot("node")), P)
        target, retention = TARGETS[2], Retention(1000)
        calls = [raw_id(key, number) for key in range(3) for number in range(40)]
        record = InvocationRecord(Stage.COMPLETED, target, 1, 1, 1, retention)
        for lsn, gone in enumerate([[], calls[:79]], 1):
            transaction = store.begin()
            transaction.put([write_applied(P, Lsn(lsn))])
            for call in gone or calls:
                transaction.put([write_invocation(call, None if gone else record)])
            store.commit(transaction)
            view = view_of(store.summaries, store.index, Random(1))
            reading = Reading.ONE_OF_EACH_KEY
            request = ReadRows(P, "sys_invocation", rows_max=1, columns=("id",), reading=reading)
            found = [row[0] for row in read(view, request)]
            left = [calls[79], calls[80]] if gone else calls[::40]
            assert found == [id_text(call) for call in left]

    run(main, 1)


def test_a_list_reads_no_other_invocations() -> None:
    """Goal: the newest of many cost as much as those of few. How: the rows of all others are
    damaged, so that reading them would fail.
    """

    async def main(loop: SimLoop, volume: SimVolume) -> None:
        store = await PartitionStore.open(SimDisk(volume, loop.boot("node")), P)
        transaction = store.begin()
        transaction.put([write_applied(P, Lsn(1))])
        for number in range(500):
            record = InvocationRecord(Stage.COMPLETED, TARGETS[0], number, 0, 1, Retention(1000))
            transaction.put([write_invocation(raw_id(number, 1), record)])
        store.commit(transaction)
        view = view_of(store.summaries, store.index, Random(1))
        damage = store._store.batch()  # pyright: ignore[reportPrivateUsage]
        for number in range(490):
            damage.put(FAMILY, write_invocation(raw_id(number, 1), None).key, b"damaged")
        store._store.write(damage)  # pyright: ignore[reportPrivateUsage]
        request = ReadRows(P, "sys_invocation", rows_max=10, reading=Reading.NEWEST_FIRST)
        newest = [row[0] for row in read_rows(view, request).rows]
        assert newest == [id_text(raw_id(number, 1)) for number in range(499, 489, -1)]
        counts = read(view, ReadRows(P, "sys_invocation", columns=(), reading=Reading.COUNTED))
        assert [row[-1] for row in counts] == [500]

    run(main, 1)

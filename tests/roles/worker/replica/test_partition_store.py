"""The store of a partition on a disk that forgets what was not flushed."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from random import Random

import pytest

from restate_node.protocol.partition.rows.tables import (
    MACHINE,
    RUN_QUEUE,
    CorruptTable,
    Mutation,
    rows_between,
    write_applied,
)
from restate_node.roles.worker.replica.buffered_rows import (
    RECENT_ROW_BYTES_MAX,
    RECENT_ROWS_MAX,
    UNWRITTEN_BYTES_MAX,
    UNWRITTEN_ROWS_MAX,
    BufferedRows,
)
from restate_node.roles.worker.replica.partition_store import (
    STORE_OPTIONS,
    PartitionStore,
    store_path,
)
from restate_node.runtime.ports import StoreBusy, StoreError
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.simulated.volume import DiskFaults, SimVolume
from restate_node.sim.probes.state_hash import state_hash
from restate_node.types.ids import PartitionId
from restate_node.types.log.offsets import Lsn

P = PartitionId(3)
OTHER_ROWS = max(UNWRITTEN_ROWS_MAX, RECENT_ROWS_MAX) + 1


class Host:
    """A disk, and the one process that uses it."""

    def __init__(self, loop: SimLoop) -> None:
        self.loop = loop
        self.volume = SimVolume("node", loop.streams.stream("disk"))
        self.process = loop.boot("node")

    async def open(self) -> PartitionStore:
        return await PartitionStore.open(SimDisk(self.volume, self.process), P)

    async def crash(self) -> PartitionStore:
        self.loop.kill(self.process)
        self.process = self.loop.boot("node")
        return await self.open()


def write(store: PartitionStore, lsn: int, **rows: str | None) -> None:
    transaction = store.begin()
    transaction.put([write_applied(P, Lsn(lsn))])
    transaction.put(
        Mutation(key.encode(), None if value is None else value.encode())
        for key, value in rows.items()
    )
    store.commit(transaction)


def run(main: Callable[[Host], Awaitable[None]]) -> None:
    async def build(loop: SimLoop) -> None:
        await main(Host(loop))

    simulate(1, build)


def test_rows_of_the_state_machine_stay_in_memory() -> None:
    """Goal: they lie in the store beside journals, so a read may have to load a large entry.
    How: write more other rows than are kept, and read after the database is closed.
    """

    async def main(host: Host) -> None:
        store = await host.open()
        write(store, 1, fsa="1", fsb="2")
        await store.flush()
        store = await host.crash()
        write(store, 2, fsb=None, **{f"st{number}": "x" for number in range(OTHER_ROWS)})
        store.write()
        await store.close()
        assert (store.get(MACHINE + b"a"), store.get(MACHINE + b"b")) == (b"1", None)
        with pytest.raises(StoreError):
            store.get(b"st0")

    run(main)


def test_unwritten_rows_are_read_like_written_ones() -> None:
    """Goal: no reader can tell where a row is. How: random changes, writes and reads, compared
    with a dictionary. Only a limit on bytes may shorten a page.
    """

    async def main(host: Host) -> None:
        rows = BufferedRows(SimDisk(host.volume, host.process).open_store("rows", STORE_OPTIONS))
        rng, keys, model = Random(1), [b"%02d" % n for n in range(16)], dict[bytes, bytes | None]()
        has_cleared = False
        for step in range(3000):
            change = {rng.choice(keys): rng.choice([None, None, b"", b"%d" % step])}
            rows.change(change)
            model |= change
            start, end = sorted(rng.sample(keys, 2))
            if rng.random() < 0.1:
                rows.write()
                has_cleared = False
            elif rng.random() < 0.1:
                rows.clear(start, end)
                has_cleared = True  # a scan may end early at an unwritten range
                model |= {key: None for key in keys if start <= key < end}
            assert rows.get(start) == model.get(start)
            count, reverse = rng.randint(1, 6), rng.random() < 0.5
            ordered = sorted(model.items(), reverse=reverse)
            page = [(key, row) for key, row in ordered if start <= key < end and row is not None]
            found = rows.scan(start, end, rows_max=count, reverse=reverse)
            assert found == page[: max(1, len(found)) if has_cleared else count]
            short = rows.scan(start, end, rows_max=count, reverse=reverse, bytes_max=8)
            assert short == page[: max(1, len(short))]

    run(main)


def test_a_flush_waits_for_a_busy_database() -> None:
    """Goal: unwritten rows become durable, too. How: refuse writes for a second, then crash."""

    async def main(host: Host) -> None:
        store = await host.open()
        write(store, 1, a="1")
        host.volume.faults = DiskFaults(busy_probability=1.0)
        flushing = asyncio.ensure_future(store.flush())
        await asyncio.wait([flushing], timeout=1)
        assert store.durable == 0
        host.volume.faults = DiskFaults()
        await flushing
        assert (await host.crash()).get(b"a") == b"1"

    run(main)


def test_a_crash_goes_back_to_the_last_flush() -> None:
    """Goal: rows and applied LSN stay together. How: flush in between, crash, look."""

    async def main(host: Host) -> None:
        store = await host.open()
        assert (store.applied, store.durable) == (0, 0)
        write(store, 4, a="1", b="1")
        await store.flush()
        write(store, 6, a="2", b=None)
        assert (store.applied, store.durable) == (6, 4)
        assert (store.get(b"a"), store.get(b"b")) == (b"2", None)
        assert store.unflushed_bytes > 0
        store = await host.crash()
        assert (store.applied, store.durable, store.unflushed_bytes) == (4, 4, 0)
        assert (store.get(b"a"), store.get(b"b")) == (b"1", b"1")

    run(main)


def test_the_applied_lsn_only_rises() -> None:
    """Goal: no transaction is written twice. How: commit the same LSN again."""

    async def main(host: Host) -> None:
        store = await host.open()
        write(store, 4)
        with pytest.raises(AssertionError, match="from 4 to 4"):
            write(store, 4)

    run(main)


def test_a_refused_write_may_be_repeated() -> None:
    """Goal: StoreBusy changes nothing. How: fill the buffer of a busy store, so that it
    refuses the next transaction; then commit that again.
    """

    async def main(host: Host) -> None:
        store = await host.open()
        host.volume.faults = DiskFaults(busy_probability=1.0)
        write(store, 1, large="x" * UNWRITTEN_BYTES_MAX)
        transaction = store.begin()
        transaction.put([write_applied(P, Lsn(2)), Mutation(b"a", b"1")])
        with pytest.raises(StoreBusy):
            store.commit(transaction)
        assert store.applied == 1 and store.get(b"a") is None
        host.volume.faults = DiskFaults()
        store.commit(transaction)
        assert store.applied == 2 and store.get(b"a") == b"1"

    run(main)


def test_a_failed_flush_makes_nothing_durable() -> None:
    """Goal: the durable LSN never lies. How: let the flush fail."""

    async def main(host: Host) -> None:
        store = await host.open()
        write(store, 2)
        host.volume.faults = DiskFaults(sync_error_probability=1.0)
        with pytest.raises(StoreError):
            await store.flush()
        assert store.durable == 0

    run(main)


def test_a_commit_during_a_flush_is_not_reported_as_durable() -> None:
    """Goal: the log is never trimmed past the disk. How: commit during a flush, then crash."""

    async def main(host: Host) -> None:
        store = await host.open()
        write(store, 1, a="1")
        flushing = asyncio.ensure_future(store.flush())
        await asyncio.sleep(0)
        write(store, 2, a="2")
        await flushing
        assert store.durable <= (await host.crash()).applied

    run(main)


def test_a_damaged_store_is_closed_again() -> None:
    """Goal: after a refusal to open, the files are free. How: damage the LSN, open twice."""

    async def main(host: Host) -> None:
        store = await host.open()
        write(store, 2)
        await store.flush()
        await store.close()
        mutation = write_applied(P, Lsn(2))
        host.volume.stores[store_path(P)].families["data"].put(mutation.key, b"?")
        for _ in range(2):
            with pytest.raises(CorruptTable):
                await host.open()

    run(main)


def test_hashes_tell_stores_apart() -> None:
    """Goal: the hash sees every row and where keys end. How: step by step, and look-alikes."""

    async def main(host: Host) -> None:
        store = await host.open()
        hashes = [state_hash(store)]
        for lsn, rows in enumerate(({"a": "bc"}, {"a": None, "ab": "c"}, {"ab": "d"}), 1):
            write(store, lsn, **rows)
            hashes.append(state_hash(store))
        assert len(set(hashes)) == 4
        assert state_hash(store) == hashes[-1]

    run(main)


def test_what_was_written_last_is_read_as_it_is() -> None:
    """Goal: rows that are kept in memory never differ from those of the store. How: overwrite,
    outgrow and delete rows of a kept kind, more of them than are kept, and compare each with what a
    scan finds; a write that the store refused leaves no trace."""

    async def main(host: Host) -> None:
        store = await host.open()
        names = [f"de{number:04}" for number in range(OTHER_ROWS + 20)]
        write(store, 1, **dict.fromkeys(names, "old"))
        changed = {names[0]: "new", names[-1]: "new", names[-2]: None}
        write(store, 2, **changed, **{names[-3]: "x" * (RECENT_ROW_BYTES_MAX + 1)})
        rows = dict(store.scan(b"de", b"df", rows_max=10_000))
        assert len(rows) == len(names) - 1
        for name in names:
            assert store.get(name.encode()) == rows.get(name.encode())

    run(main)


def test_a_deleted_range_is_gone_with_its_transaction() -> None:
    """Goal: for all readers, and after a crash. How: its rows are in the database, in the cache
    and unwritten. The store is busy at first, so the deletion stays in memory for a while.
    """

    def check(store: PartitionStore) -> None:
        rows = [(b"a", b"1"), (b"b2", b"new"), (b"c", b"1")]
        assert list(rows_between(store, b"a", b"d")) == rows
        assert store.summaries.scan_back(b"a", b"b2", rows_max=9) == rows[:1]
        assert store.summaries.scan_back(b"a", b"d", rows_max=1) == rows[-1:]
        assert [store.get(key) for key in (b"b1", b"b2", b"b3")] == [None, b"new", None]

    async def main(host: Host) -> None:
        store = await host.open()
        write(store, 1, a="1", b1="1", b2="1", c="1")
        await store.flush()
        write(store, 2, b3="1")
        transaction = store.begin()
        transaction.clear(b"b", b"c")
        transaction.put([write_applied(P, Lsn(3)), Mutation(b"b2", b"new")])
        host.volume.faults = DiskFaults(busy_probability=1.0)
        store.commit(transaction)
        check(store)
        host.volume.faults = DiskFaults()
        await store.flush()
        check(store)
        check(await host.crash())

    run(main)


def test_the_queue_of_a_former_leader_is_deleted() -> None:
    """Goal: the next queue does not take its rows for its own. How: a crash after a flush."""

    async def main(host: Host) -> None:
        store = await host.open()
        store.change_own({RUN_QUEUE + b"run": b"1"})
        write(store, 1, a="1")
        await store.flush()
        assert store.get(RUN_QUEUE + b"run") == b"1"
        store = await host.crash()
        assert (store.get(RUN_QUEUE + b"run"), store.get(b"a")) == (None, b"1")

    run(main)

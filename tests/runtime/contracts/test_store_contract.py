"""The contract of every KeyValueStore, with and without a write-ahead log."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from restate_node.runtime.ports import KeyValueStore, StoreError, StoreLocked, StoreOptions
from tests.runtime.contracts.conftest import Machine

FAMILIES = ("data", "metadata")


@pytest.fixture(params=[True, False], ids=["log", "no-log"])
def options(request: pytest.FixtureRequest) -> StoreOptions:
    return StoreOptions(FAMILIES, write_ahead_log=request.param, write_buffer_bytes=1 << 20)


@pytest.fixture
async def store(machine: Machine, options: StoreOptions) -> AsyncIterator[KeyValueStore]:
    opened = machine.disk.open_store("store", options)
    yield opened
    await opened.close()


def fill(store: KeyValueStore, family: str, rows: dict[bytes, bytes]) -> None:
    batch = store.batch()
    batch.put_all(family, rows)
    store.write(batch)


async def test_a_batch_is_visible_at_once_in_its_order(store: KeyValueStore) -> None:
    """Goal: later changes of a batch win. How: put, delete and put again in one batch."""
    batch = store.batch()
    batch.put("data", b"a", b"1")
    batch.delete("data", b"a")
    batch.put("data", b"b", b"2")
    batch.put("data", b"b", b"3")
    store.write(batch)
    assert (store.get("data", b"a"), store.get("data", b"b")) == (None, b"3")


async def test_families_do_not_meet(store: KeyValueStore) -> None:
    """Goal: each family has its own keys. How: the same key in both, unbounded scans."""
    fill(store, "data", {b"": b"d0", b"k": b"d", b"\xff\xff": b"d1"})
    fill(store, "metadata", {b"k": b"m"})
    assert store.get("metadata", b"k") == b"m"
    everything = store.scan("data", b"", b"\xff" * 9, rows_max=9)
    assert everything == [(b"", b"d0"), (b"k", b"d"), (b"\xff\xff", b"d1")]
    assert store.scan("metadata", b"", b"\xff" * 9, rows_max=9, reverse=True) == [(b"k", b"m")]


async def test_a_scan_continues_behind_its_last_row(store: KeyValueStore) -> None:
    """Goal: a page hides no row from the next one. How: stop at each limit, and at the end."""
    fill(store, "data", {b"a": b"1", b"b": b"2"})
    for rows_max, bytes_max in ((1, 99), (9, 2), (9, 3)):
        assert len(store.scan("data", b"", b"z", rows_max=rows_max, bytes_max=bytes_max)) == 1
        assert store.scan("data", b"a\x00", b"z", rows_max=9) == [(b"b", b"2")]
    assert store.scan("data", b"b\x00", b"z", rows_max=9) == []
    fill(store, "data", {b"c": b"3"})
    assert store.scan("data", b"b\x00", b"z", rows_max=9) == [(b"c", b"3")]


SCANS = [
    (b"b", b"d", False, 9, 999, [b"b", b"c"]),
    (b"b", b"d", True, 9, 999, [b"c", b"b"]),
    (b"a", b"z", False, 2, 999, [b"a", b"b"]),
    (b"a", b"z", True, 2, 999, [b"e", b"d"]),
    (b"a", b"z", False, 9, 22, [b"a", b"b"]),
    (b"a", b"z", False, 9, 1, [b"a"]),
    (b"d", b"b", False, 9, 999, []),
    (b"c", b"c", False, 9, 999, []),
    (b"f", b"z", False, 9, 999, []),
]


@pytest.mark.parametrize(("start", "end", "reverse", "rows_max", "bytes_max", "expected"), SCANS)
async def test_scans(
    store: KeyValueStore,
    start: bytes,
    end: bytes,
    reverse: bool,
    rows_max: int,
    bytes_max: int,
    expected: list[bytes],
) -> None:
    """Goal: bounds, order and limits. How: five rows of 11 bytes, a table of scans."""
    fill(store, "data", {bytes((letter,)): b"v" * 10 for letter in b"abcde"})
    rows = store.scan("data", start, end, rows_max=rows_max, bytes_max=bytes_max, reverse=reverse)
    assert [key for key, _ in rows] == expected


@pytest.mark.parametrize("reverse", [False, True])
async def test_keys_without_values(store: KeyValueStore, reverse: bool) -> None:
    """Goal: a scan of keys counts only keys. How: values above the limit of bytes."""
    fill(store, "data", {bytes((letter,)): b"v" * 99 for letter in b"abc"})
    rows = store.scan("data", b"a", b"z", rows_max=9, bytes_max=9, reverse=reverse, keys_only=True)
    assert sorted(rows) == [(b"a", b""), (b"b", b""), (b"c", b"")]


async def test_rows_are_read_past_the_caches(store: KeyValueStore) -> None:
    """Goal: a scrubber sees all rows. How: one in a file, one in memory."""
    fill(store, "data", {b"a": b"1"})
    await store.flush()
    fill(store, "data", {b"b": b"2"})
    await store.drop_cache()
    assert store.scan("data", b"a", b"z", rows_max=9, cached=False) == [(b"a", b"1"), (b"b", b"2")]


async def test_ranges_are_deleted_up_to_their_end(store: KeyValueStore) -> None:
    """Goal: only `[start, end)` is deleted. How: delete inside, empty and inverted ranges."""
    fill(store, "data", {bytes((letter,)): b"v" for letter in b"abcd"})
    batch = store.batch()
    batch.delete_range("data", b"b", b"d")
    batch.delete_range("data", b"a", b"a")
    batch.delete_range("data", b"z", b"a")
    store.write(batch)
    assert [key for key, _ in store.scan("data", b"", b"z", rows_max=9)] == [b"a", b"d"]


async def test_concurrent_syncs_all_return(store: KeyValueStore) -> None:
    """Goal: every caller of a sync returns. How: a hundred callers, some cancelled."""

    async def synced(number: int) -> None:
        fill(store, "data", {b"%d" % number: b"v"})
        await store.sync()

    tasks = [asyncio.create_task(synced(number)) for number in range(100)]
    await asyncio.sleep(0)
    for task in tasks[::10]:
        task.cancel()
    results = await asyncio.gather(*tasks, return_exceptions=True)
    assert [result for result in results if result is None] == [None] * 90


async def test_what_was_flushed_survives_reopening(machine: Machine, options: StoreOptions) -> None:
    """Goal: durable after flush, in every family. How: write, flush, close, open again."""
    store = machine.disk.open_store("again", options)
    fill(store, "data", {b"k": b"d"})
    fill(store, "metadata", {b"k": b"m"})
    await store.flush()
    await store.compact()
    await store.close()
    await store.close()
    again = machine.reopened().open_store("again", options)
    assert (again.get("data", b"k"), again.get("metadata", b"k")) == (b"d", b"m")
    await again.close()


async def test_a_power_failure_takes_only_what_was_not_synced(machine: Machine) -> None:
    """Goal: after a power failure, the store opens with all synced writes. How: sync some of
    several writes, then open the remaining files.
    """
    options = StoreOptions(FAMILIES, write_buffer_bytes=1 << 20)
    store = machine.disk.open_store("store", options)
    fill(store, "data", {b"%d" % number: b"v" * 3000 for number in range(3)})
    await store.sync()
    for number in range(3, 9):
        fill(store, "data", {b"%d" % number: b"v" * 3000})
    machine.fail_power("store", "left")
    left = machine.disk.open_store("left", options)
    rows = [int(key) for key, _ in left.scan("data", b"", b"\xff", rows_max=99)]
    assert rows == list(range(len(rows))) and 3 <= len(rows) <= 9
    assert not left.lost_writes
    await left.close()
    await store.close()


async def test_a_range_is_merged(machine: Machine, options: StoreOptions) -> None:
    """Goal: a merge keeps deletions and all other rows. How: delete a range, merge it."""
    store = machine.disk.open_store("merged", options)
    fill(store, "data", {b"a": b"1", b"b": b"2", b"c": b"3"})
    await store.flush()
    rows = store.estimate_rows("data")
    batch = store.batch()
    batch.delete_range("data", b"a", b"c")
    store.write(batch)
    await store.compact_range("data", b"a", b"c")
    assert store.estimate_rows("data") == rows - 2
    assert store.scan("data", b"", b"z", rows_max=9) == [(b"c", b"3")]
    await store.close()


async def test_a_store_is_open_once(machine: Machine, options: StoreOptions) -> None:
    """Goal: a second writer is rejected until the first closes. How: open twice, close, open."""
    first = machine.disk.open_store("once", options)
    with pytest.raises(StoreLocked):
        machine.disk.open_store("once", options)
    await first.close()
    await machine.disk.open_store("once", options).close()


async def test_a_closed_store_refuses(machine: Machine, options: StoreOptions) -> None:
    """Goal: a closed store rejects writes instead of losing them. How: close, then write."""
    store = machine.disk.open_store("closed", options)
    batch = store.batch()
    batch.put("data", b"k", b"v")
    await store.close()
    with pytest.raises(StoreError):
        store.write(batch)


async def test_a_store_is_opened_again_in_place(machine: Machine, options: StoreOptions) -> None:
    """Goal: the owner continues with the durable data. How: reopen, read, write, reopen."""
    store = machine.disk.open_store("again", options)
    for number in range(3):
        fill(store, "data", {b"%d" % number: b"v"})
        await store.flush()
        await store.reopen()
        assert not store.lost_writes
        assert len(store.scan("data", b"", b"\xff", rows_max=9)) == number + 1
    await store.close()
    await store.reopen()
    assert store.get("data", b"2") == b"v"
    await store.close()


async def test_a_checkpoint_is_a_store_of_that_moment(
    machine: Machine, options: StoreOptions
) -> None:
    """Goal: rows of the moment, all of them, and none written later. How: checkpoint, write on,
    move the copy, open it beside the original.
    """
    store = machine.disk.open_store("store", options)
    fill(store, "data", {b"a": b"1"})
    fill(store, "metadata", {b"a": b"2"})
    await store.checkpoint("copies/0/first")
    fill(store, "data", {b"a": b"later", b"b": b"later"})
    with pytest.raises(StoreError):
        await store.checkpoint("copies/0/first")
    assert machine.disk.list_files("copies/0/first")
    machine.disk.rename("copies/0/first", "moved")
    copy = machine.disk.open_store("moved", options)
    assert copy.scan("data", b"", b"\xff", rows_max=9) == [(b"a", b"1")]
    assert copy.get("metadata", b"a") == b"2"
    fill(copy, "data", {b"c": b"3"})
    assert store.get("data", b"c") is None
    await copy.close()
    await store.close()


async def test_a_cancelled_discard_removes_the_files(machine: Machine) -> None:
    """Goal: a replica that stops while it removes a checkpoint leaves nothing behind."""
    machine.disk.write_file("copy/file", b"rows")
    discarding = asyncio.ensure_future(machine.disk.discard("copy"))
    await asyncio.sleep(0)
    discarding.cancel()
    await asyncio.wait([discarding])
    assert not machine.disk.exists("copy")


async def test_a_prefetch_changes_nothing(store: KeyValueStore) -> None:
    """Goal: it is only a hint, also for missing rows."""
    fill(store, "data", {b"a": b"1"})
    await store.prefetch("data", [b"a", b"missing"])
    assert store.scan("data", b"", b"\xff", rows_max=9) == [(b"a", b"1")]

"""Long rows lie in blob files: written once, freed after their deletion, checked when read."""

from __future__ import annotations

import asyncio
import os
import random
import threading
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from restate_node.runtime.ports import StoreCorrupted, StoreError, StoreFull, StoreOptions
from restate_node.runtime.real.rocksdb import blobs, column_family
from restate_node.runtime.real.rocksdb.blobs import BlobUsage
from restate_node.runtime.real.rocksdb.options import LOG_BLOB_BYTES_MIN, StoreMemory
from restate_node.runtime.real.rocksdb.store import RocksStore
from tests.waiting import until

LOG = StoreOptions(("data",), blob_files=True)
NO_LOG = replace(LOG, write_ahead_log=False)
MIB = 1024 * 1024
both_kinds = pytest.mark.parametrize("options", [LOG, NO_LOG], ids=["log", "partition"])


def rows_of(file: int, count: int, size_bytes: int = 64 * 1024) -> dict[bytes, bytes]:
    rng = random.Random(file)
    return {b"%03d/%03d" % (row, file): rng.randbytes(size_bytes) for row in range(count)}


async def flushed(store: RocksStore, rows: dict[bytes, bytes]) -> dict[bytes, bytes]:
    batch = store.batch()
    for key, value in rows.items():
        batch.put("data", key, value)
    store.write(batch)
    await store.flush()
    return rows


def content(store: RocksStore) -> dict[bytes, bytes]:
    return dict(store.scan("data", b"", b"\xff", rows_max=10_000, bytes_max=1 << 30))


def blob_files(path: Path) -> dict[str, int]:
    sizes = {}
    for file in path.glob("*.blob"):
        with suppress(FileNotFoundError):
            sizes[file.name] = file.stat().st_size
    return sizes


@both_kinds
async def test_compactions_leave_long_rows_where_they_are(tmp_path: Path, options) -> None:
    """Goal: a long row is written once, also in a store that an earlier release has created."""
    old = RocksStore(tmp_path, replace(options, blob_files=False), StoreMemory())
    rows = await flushed(old, rows_of(0, 4, LOG_BLOB_BYTES_MIN - 1))
    await old.close()
    store = RocksStore(tmp_path, options, StoreMemory())
    for file in (1, 2, 3):
        rows |= await flushed(store, rows_of(file, 4))
    before = blob_files(tmp_path)
    await store.compact()
    assert len(before) == 3 and blob_files(tmp_path) == before
    assert content(store) == rows
    await store.close()


@both_kinds
async def test_a_few_rows_do_not_keep_their_files(tmp_path: Path, options, monkeypatch) -> None:
    """Goal: deleted rows free their space. How: one row of each file stays; several steps."""
    monkeypatch.setattr(blobs, "WASTE_BYTES_MIN", MIB)
    monkeypatch.setattr(blobs, "FILE_WASTE_BYTES", 0)
    monkeypatch.setattr(blobs, "STEP_BYTES", 2 * MIB)
    store, rows = RocksStore(tmp_path, options, StoreMemory()), {}
    for file in range(8):
        rows |= await flushed(store, rows_of(file, 16))
    batch = store.batch()
    batch.delete_range("data", b"001", b"999")
    store.write(batch)
    await store.compact_range("data", b"001", b"999")
    await until(lambda: sum(blob_files(tmp_path).values()) <= MIB)
    assert content(store) == {key: row for key, row in rows.items() if key < b"001"}
    await store.close()


async def test_rare_long_rows_do_not_make_ever_more_files(tmp_path: Path, monkeypatch) -> None:
    """Goal: a quiet partition keeps few files, and compactions move no blobs afterwards."""
    monkeypatch.setattr(blobs, "WASTE_BYTES_MIN", 8 * MIB)
    store, rows = RocksStore(tmp_path, NO_LOG, StoreMemory()), {}
    for file in range(9):
        rows |= await flushed(store, rows_of(file, 1))
    await until(lambda: not store._blobs.is_running)
    assert len(merged := blob_files(tmp_path)) == 1
    rows |= await flushed(store, rows_of(9, 1))
    await store.compact()
    assert merged.keys() < blob_files(tmp_path).keys()
    assert content(store) == rows
    await store.close()


async def test_a_store_closes_during_a_collection(tmp_path: Path, monkeypatch) -> None:
    """Goal: it releases its lock, and has all rows. How: each flush begins a collection."""
    monkeypatch.setattr(blobs, "FILE_WASTE_BYTES", 1 << 40)
    rows = {}
    for file in range(4):
        store = RocksStore(tmp_path, NO_LOG, StoreMemory())
        assert content(store) == rows
        rows |= await flushed(store, rows_of(file, 64))
        await store.close()


@pytest.mark.parametrize(
    ("use", "pays", "step_files"),
    [
        (BlobUsage(0, 0, 0, 5000 * MIB), False, 1),
        (BlobUsage(4, 28 * MIB, 27 * MIB, 0), False, 4),
        (BlobUsage(100, 1600 * MIB, 700 * MIB, MIB), False, 8),
        (BlobUsage(100, 1600 * MIB, 800 * MIB, MIB), True, 8),
        (BlobUsage(100, 1600 * MIB, 1500 * MIB, 800 * MIB), True, 50),
        (BlobUsage(100, 1600 * MIB, 1500 * MIB, 5000 * MIB), False, 100),
        (BlobUsage(33, MIB, 0, MIB), True, 33),
        (BlobUsage(2, 512 * MIB, 500 * MIB, 0), True, 1),
    ],
)
def test_a_collection_writes_less_than_it_frees(
    use: BlobUsage, pays: bool, step_files: int
) -> None:
    """Goal: it begins at as much waste as data, in bounded steps. How: a table."""
    assert (use.waste_share > 1, use.step_files) == (pays, step_files)


def flip(file: Path, position: int) -> None:
    data = bytearray(file.read_bytes())
    data[position] ^= 0xFF
    file.write_bytes(data)


DAMAGES = {
    "deleted": lambda file: file.unlink(),
    "emptied": lambda file: file.write_bytes(b""),
    "cut": lambda file: os.truncate(file, file.stat().st_size // 2),
    "header": lambda file: flip(file, 1),
    "row": lambda file: flip(file, file.stat().st_size // 2),
    "footer": lambda file: flip(file, -1),
}


@both_kinds
@pytest.mark.parametrize("damage", DAMAGES)
async def test_a_damaged_blob_file_is_reported(tmp_path: Path, options, damage: str) -> None:
    """Goal: reads raise the error that starts a repair, and never skip a row."""
    store = RocksStore(tmp_path, options, StoreMemory())
    [key] = await flushed(store, rows_of(0, 1))
    await store.close()
    [name] = blob_files(tmp_path)
    DAMAGES[damage](tmp_path / name)
    store = RocksStore(tmp_path, options, StoreMemory())
    with pytest.raises(StoreCorrupted):
        store.get("data", key)
    with pytest.raises(StoreCorrupted):
        content(store)
    with pytest.raises(StoreCorrupted):
        store.scan("data", b"", b"\xff", rows_max=1, reverse=True)
    await store.close()


async def test_a_slow_uncached_scan_ends_early(tmp_path: Path, monkeypatch) -> None:
    """Goal: a scrubber does not hold the loop, and misses no row. How: each row takes too long."""
    monkeypatch.setattr(column_family, "UNCACHED_SCAN_S", -1)
    store, start = RocksStore(tmp_path, NO_LOG, StoreMemory()), b""
    rows = await flushed(store, rows_of(0, 3))
    for row in rows.items():
        assert store.scan("data", start, b"\xff", rows_max=9, cached=False) == [row]
        start = row[0] + b"\x00"
    assert content(store) == rows
    await store.close()


async def with_deleted_rows(path: Path, options: StoreOptions) -> tuple[RocksStore, dict]:
    """Eight files of 1 MiB, of which a quarter is deleted: too little for a collection."""
    store, rows = RocksStore(path, options, StoreMemory()), {}
    for file in range(8):
        rows |= await flushed(store, rows_of(file, 16))
    batch = store.batch()
    batch.delete_range("data", b"012", b"999")
    store.write(batch)
    return store, {key: row for key, row in rows.items() if key < b"012"}


@both_kinds
@pytest.mark.parametrize("free_mib", [3, 1000])
async def test_a_compaction_frees_all_deleted_rows(
    tmp_path: Path, options, free_mib: int, monkeypatch
) -> None:
    """Goal: before it returns, also in the small steps of a full disk."""
    monkeypatch.setattr(blobs, "_free_bytes", lambda _: free_mib * MIB)
    store, rows = await with_deleted_rows(tmp_path, options)
    await store.compact(kept_share=0.3)
    assert sum(blob_files(tmp_path).values()) > 8 * MIB and store.deleted_share_max == 0.3
    await store.compact()
    assert 6 * MIB < sum(blob_files(tmp_path).values()) <= store.size_bytes < 6.2 * MIB
    assert content(store) == rows
    await store.close()


async def test_a_compaction_without_any_room_fails_and_harms_nothing(
    tmp_path: Path, monkeypatch
) -> None:
    """Goal: it does not take the last bytes from the log. How: no file's rows fit."""
    monkeypatch.setattr(blobs, "_free_bytes", lambda _: MIB // 2)
    store, rows = await with_deleted_rows(tmp_path, NO_LOG)
    with pytest.raises(StoreFull, match="free space on the disk"):
        await store.compact()
    assert store.deleted_share_max == 1
    rows |= await flushed(store, rows_of(9, 1))
    assert content(store) == rows
    await store.close()


async def test_a_store_closes_during_a_compaction(tmp_path: Path, monkeypatch) -> None:
    """Goal: the caller gets an error, and the store keeps its rows. How: a step waits for it."""
    store, rows = await with_deleted_rows(tmp_path, NO_LOG)
    has_begun, stops = threading.Event(), threading.Event()

    def sizes(_: object) -> list[int]:
        has_begun.set()
        stops.wait()
        return [MIB] * 8

    monkeypatch.setattr(blobs, "_blob_sizes", sizes)
    compacting = asyncio.ensure_future(store.compact())
    await until(has_begun.is_set)
    closing = asyncio.ensure_future(store.close())
    await until(lambda: store._blobs._is_stopping)
    stops.set()
    await closing
    with pytest.raises(StoreError):
        await compacting
    store = RocksStore(tmp_path, NO_LOG, StoreMemory())
    assert content(store) == rows
    await store.close()

"""What the stores write in the long run, with the options of a node."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from restate_node.roles.log_server import log_store, reclaim
from restate_node.roles.log_server.log_store import DATA, DeleteRange, run_key
from restate_node.roles.worker.replica import partition_store
from restate_node.runtime.ports import StoreCorrupted
from restate_node.runtime.real.rocksdb import blobs, options
from restate_node.runtime.real.rocksdb.options import StoreMemory
from restate_node.runtime.real.rocksdb.store import RocksStore
from tests.runtime.real.rocksdb.test_blobs import blob_files, content, flip, flushed
from tests.runtime.real.rocksdb.test_files import largest
from tests.waiting import until

LOG = replace(log_store.STORE_OPTIONS, direct_io=False)
PARTITION = replace(partition_store.STORE_OPTIONS, families=(DATA,))


def written(store: RocksStore, job: str) -> int:
    statistics = store.property_of_database("options-statistics")
    return int(re.findall(rf"rocksdb.{job}.write.bytes COUNT : (\d+)", statistics)[0])


def is_compacted(store: RocksStore) -> bool:
    names = ("compaction-pending", "num-running-compactions")
    return all(store.property_of_database(name) == "0" for name in names)


@pytest.mark.parametrize("size_bytes", [200, 4000])
async def test_a_trim_writes_less_than_it_frees(tmp_path: Path, monkeypatch, size_bytes) -> None:
    """Goal: kept records are not written again. How: trim the oldest quarter of 24 logs."""
    monkeypatch.setattr(reclaim, "PAUSE_S", 0.01)
    store, rng = RocksStore(tmp_path, LOG, StoreMemory()), Random(1)
    for first in range(0, 80, 20):
        keys = [run_key(log, first + offset) for log in range(24) for offset in range(20)]
        await flushed(store, {key: rng.randbytes(size_bytes) for key in keys})
    assert written(store, "flush") > 24 * 80 * size_bytes, "the count includes blob files"
    reclaimer, batch = reclaim.SpaceReclaimer(), store.batch()
    for log in range(24):
        batch.delete_range(DATA, run_key(log, 0), run_key(log, 20))
        reclaimer.note(DeleteRange(DATA, run_key(log, 0), run_key(log, 20)), 20)
    store.write(batch)
    running = asyncio.create_task(reclaimer.run(store))
    await until(lambda: len(blob_files(tmp_path)) == 3)
    running.cancel()
    assert 0 < written(store, "compact") < 24 * 20 * size_bytes / 2
    await store.close()


@pytest.mark.parametrize(("size_bytes", "flushes", "share_max"), [(200, 96, 8), (4000, 16, 0.1)])
async def test_small_flushes_do_not_rewrite_a_partition(
    tmp_path: Path, monkeypatch, size_bytes: int, flushes: int, share_max: float
) -> None:
    """Goal: compactions write a bounded multiple of the flushes. How: random keys, to scale."""
    monkeypatch.setattr(options, "FIRST_LEVEL_BYTES", options.FIRST_LEVEL_BYTES // 8)
    store, rng = RocksStore(tmp_path, PARTITION, StoreMemory()), Random(1)
    for _ in range(flushes):
        await flushed(store, {rng.randbytes(16): rng.randbytes(size_bytes) for _ in range(100)})
        await until(lambda: is_compacted(store))
    assert 0 < written(store, "compact") < share_max * written(store, "flush")
    await store.close()


async def test_a_quiet_partition_is_seldom_collected(tmp_path: Path, monkeypatch) -> None:
    """Goal: its blobs are not written again for each few flushes. How: one long row in each."""
    monkeypatch.setattr(blobs, "WASTE_BYTES_MIN", 8 * blobs.FILE_WASTE_BYTES)
    store, rng = RocksStore(tmp_path, PARTITION, StoreMemory()), Random(1)
    for size_bytes in (1_000_000, *[2000] * 40):
        await flushed(store, {rng.randbytes(16): rng.randbytes(size_bytes), b"applied": b""})
        await until(lambda: is_compacted(store) and not store._blobs.is_running)
    assert written(store, "compact") < 2_000_000
    await store.close()


@pytest.mark.medium
async def test_a_few_tombstones_free_their_blobs_in_time(tmp_path: Path, monkeypatch) -> None:
    """Goal: they need no further rows to push them down. How: a second in place of a day."""
    monkeypatch.setattr(options, "COMPACTED_WITHIN_S", 1)
    monkeypatch.setattr(options, "FLUSHES_BEFORE_COMPACTION", 1000)
    store = RocksStore(tmp_path, PARTITION, StoreMemory())
    await flushed(store, {b"long": Random(1).randbytes(5000), b"kept": b"1"})
    await store.compact()
    assert blob_files(tmp_path)

    async def is_freed() -> bool:
        await flushed(store, {b"long": b""})
        return await asyncio.sleep(0.3, not blob_files(tmp_path))

    await until(is_freed)
    assert content(store) == {b"long": b"", b"kept": b"1"}
    await store.close()


@pytest.mark.parametrize("kind", [LOG, PARTITION], ids=["log", "partition"])
async def test_the_manifest_does_not_grow_with_uptime(tmp_path: Path, monkeypatch, kind) -> None:
    """Goal: it is replaced, and the store still opens. How: a 2,000th of the limit."""
    monkeypatch.setattr(options, "MANIFEST_BYTES_MAX", options.MANIFEST_BYTES_MAX // 2000)
    store = RocksStore(tmp_path, kind, StoreMemory())
    for number in range(40):
        rows = await flushed(store, {b"key": b"%d" % number})
    await store.close()
    assert largest(tmp_path, "MANIFEST-*").stat().st_size < 3000
    await store.reopen()
    assert content(store) == rows
    await store.close()


@pytest.mark.medium
@pytest.mark.parametrize("kind", [LOG, PARTITION], ids=["log", "partition"])
async def test_a_failed_compaction_is_reported(tmp_path: Path, kind) -> None:
    """Goal: `storage compact` does not report success. How: a damaged block; two attempts."""
    store, rng = RocksStore(tmp_path, kind, StoreMemory()), Random(1)
    for _ in range(2):
        await flushed(store, {rng.randbytes(16): rng.randbytes(50) for _ in range(500)})
    flip(largest(tmp_path, "*.sst"), 10_000)
    for _ in range(2):
        with pytest.raises(StoreCorrupted):
            await store.compact()
    with suppress(StoreCorrupted):
        await store.close()

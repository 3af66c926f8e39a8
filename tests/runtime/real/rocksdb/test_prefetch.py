"""Rows are read ahead on a thread only while reads reach the disk."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from restate_node.runtime.real.rocksdb import prefetch
from restate_node.runtime.real.rocksdb.options import StoreMemory
from restate_node.runtime.real.rocksdb.store import RocksStore
from tests.runtime.real.rocksdb.test_blobs import NO_LOG, flushed


async def test_the_loop_finds_prefetched_rows_in_memory(tmp_path: Path) -> None:
    """Goal: after one cold read, threads take over, and stop when all is cached. How: the kernel's
    count of the blocks that this thread has read.
    """
    store = RocksStore(tmp_path, NO_LOG, StoreMemory())
    rows = await flushed(store, {b"%03d" % n: os.urandom(256 * 1024) for n in range(40)})
    first, *others = list(rows)[::-1]  # backwards, so that the kernel does not read ahead
    await store.drop_cache()
    blocks = prefetch._blocks_read()
    store.get("data", first)
    if prefetch._blocks_read() == blocks:
        await store.close()
        pytest.skip("this file system has no disk, or does not count its reads")
    for key in others:
        assert await store.prefetch("data", [key])
        blocks = prefetch._blocks_read()
        assert store.get("data", key) == rows[key] and prefetch._blocks_read() == blocks
    trips = [await store.prefetch("data", [first]) for _ in range(40)]
    assert trips.count(True) <= prefetch.TRIPS_PER_DISK_READ and not trips[-1]
    await store.close()

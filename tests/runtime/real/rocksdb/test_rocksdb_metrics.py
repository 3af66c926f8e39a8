"""The metrics of RocksDB."""

from __future__ import annotations

import asyncio
from pathlib import Path

from restate_node.runtime.ports import StoreOptions
from restate_node.runtime.real import time_slicing
from restate_node.runtime.real.disk import RealDisk
from restate_node.runtime.real.rocksdb.metrics import RocksMetrics
from restate_node.types.monitoring.metrics import ROCKSDB_PROPERTIES


async def test_other_tasks_run_while_stores_are_read(tmp_path: Path, monkeypatch) -> None:
    """Goal: a scrape does not block the loop, and survives what happens between its turns. How:
    three stores with one row each; the second closes after it was listed.
    """
    monkeypatch.setattr(time_slicing, "TURN_S_MAX", -1)
    disk = RealDisk(tmp_path)
    stores = [disk.open_store(f"db/{number}", StoreOptions(("data",))) for number in range(3)]
    for store in stores:
        batch = store.batch()
        batch.put("data", b"key", b"value")
        store.write(batch)
    listed = disk.open_stores()
    monkeypatch.setattr(disk, "open_stores", lambda: listed)
    await stores[1].close()
    other = asyncio.create_task(asyncio.sleep(0))

    reader = RocksMetrics(disk)
    await reader.refresh()

    assert other.done()
    assert dict(reader.read())[ROCKSDB_PROPERTIES["estimate-num-keys"], "db", "data"] == 2
    for store in stores:
        await store.close()

"""When a store confirms that rows are durable, RocksDB has synced their files.

A killed process keeps the kernel's cache, so no test of a crash notices a missing fsync.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.medium,
    pytest.mark.needs("cc"),
    pytest.mark.skipif(sys.platform != "linux", reason="needs LD_PRELOAD and /proc"),
]

STEPS = """
import asyncio, os, pathlib
from restate_node.runtime.ports import StoreOptions
from restate_node.runtime.real.disk import RealDisk
from restate_node.runtime.real.rocksdb import store as rocksdb

async def step(name, store, size_bytes, finish):
    os.write(1, f"<{name}>\\n".encode())
    batch = store.batch()
    batch.put("data", name.encode(), bytes(size_bytes))
    store.write(batch)
    await finish()
    os.write(1, b"</>\\n")

async def main():
    rocksdb.MARK_AFTER_S = 3600  # Its own sync would hide a missing one.
    disk = RealDisk(pathlib.Path("data"))
    log = disk.open_store("log", StoreOptions(("data",)))
    await step("sync", log, 1, log.sync)
    await step("large sync", log, rocksdb.UNLOGGED_BYTES + 1, log.sync)
    await step("flush", log, 1, log.flush)
    await step("close", log, 1, log.close)
    rows = disk.open_store("rows", StoreOptions(("data",), write_ahead_log=False))
    await step("sync without a log", rows, 1, rows.sync)
    await step("checkpoint", rows, 1, lambda: rows.checkpoint("copies/first"))
    await rows.close()

asyncio.run(main())
"""
TABLE = r"\d+\.sst\n.*MANIFEST-\d+\n"
"""A new table counts once the manifest names it."""
EXPECTED = {
    "sync": r"\d+\.log\n",
    "large sync": TABLE,
    "flush": TABLE + r".*MANIFEST-\d+\n",  # The second sync precedes the note of its length.
    "close": r"\d+\.log\n.*/SYNCED\n",
    "sync without a log": TABLE,
    "checkpoint": TABLE + r".*/copies\n.*first",
}


@pytest.fixture(scope="module")
def synced(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """The paths that each step has synced before it returned."""
    directory, source = tmp_path_factory.mktemp("syncs"), Path(__file__).with_name("sync_trace.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", directory / "trace.so", source], check=True)
    variables = os.environ | {"LD_PRELOAD": str(directory / "trace.so")}
    command = [sys.executable, "-c", STEPS]
    printed = subprocess.check_output(command, cwd=directory, env=variables, text=True)
    return dict(re.findall(r"<([a-z ]+)>\n(.*?)</>", printed, re.DOTALL))


@pytest.mark.parametrize("step", EXPECTED)
def test_what_is_synced(synced: dict[str, str], step: str) -> None:
    """Goal: a confirmed write is on the disk. How: a preloaded library prints each sync."""
    assert re.search(EXPECTED[step], synced[step], re.DOTALL), synced[step]

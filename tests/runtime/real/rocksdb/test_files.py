"""A store with damaged files is refused, and keeps them."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from restate_node.runtime.ports import StoreCorrupted, StoreOptions
from restate_node.runtime.real.rocksdb.options import StoreMemory
from restate_node.runtime.real.rocksdb.store import RocksStore

LOG = StoreOptions(("data",))
NO_LOG = StoreOptions(("data",), write_ahead_log=False)
DAMAGES = {
    "deleted": lambda file: file.unlink(),
    "emptied": lambda file: file.write_bytes(b""),
    "cut": lambda file: os.truncate(file, file.stat().st_size // 2),
    "shortened": lambda file: os.truncate(file, file.stat().st_size - 1),
}


async def filled(path: Path, options: StoreOptions) -> None:
    store = RocksStore(path, options, StoreMemory())
    for number in range(3):
        batch = store.batch()
        batch.put("data", b"%d" % number, os.urandom(40_000))
        store.write(batch)
        await store.flush()
    await store.close()


def data_files(path: Path) -> dict[str, bytes]:
    patterns = ("*.sst", "*.log", "MANIFEST-*", "CURRENT")
    return {file.name: file.read_bytes() for pattern in patterns for file in path.glob(pattern)}


def largest(path: Path, pattern: str) -> Path:
    return max(path.glob(pattern), key=lambda file: file.stat().st_size)


def flip(file: Path) -> None:
    content = bytearray(file.read_bytes())
    content[len(content) // 2] ^= 0xFF
    file.write_bytes(content)


@pytest.mark.parametrize("options", [LOG, NO_LOG])
async def test_a_damaged_store_keeps_its_files(tmp_path: Path, options: StoreOptions) -> None:
    """Goal: what an operator could save stays. How: damage each kind of file in each way, and
    open twice, as a node that retries.
    """
    await filled(tmp_path / "sound", options)
    for pattern in ("CURRENT", "MANIFEST-*", "*.sst"):
        for name, damage in DAMAGES.items():
            path = shutil.copytree(tmp_path / "sound", tmp_path / f"{pattern}-{name}")
            damage(largest(path, pattern))
            before = data_files(path)
            for _ in range(2):
                with pytest.raises(StoreCorrupted):
                    RocksStore(path, options, StoreMemory())
            assert data_files(path) == before, (pattern, name)


@pytest.mark.parametrize(
    "names", [("lost+found",), ("LOCK", "LOG", "IDENTITY", "MANIFEST-000001", "000001.dbtmp")]
)
async def test_a_directory_without_data_becomes_a_store(tmp_path: Path, names) -> None:
    """Goal: a new volume and an interrupted creation are no damage. How: their files."""
    for name in names:
        (tmp_path / name).touch()
    await filled(tmp_path, LOG)
    assert largest(tmp_path, "*.sst").stat().st_size > 40_000


async def test_a_store_opens_again_after_a_damaged_block(tmp_path: Path) -> None:
    """Goal: a retry names the damage, not a lock. How: keep the error while opening again."""
    await filled(tmp_path, NO_LOG)
    flip(largest(tmp_path, "*.sst"))
    errors = []
    for _ in range(2):
        store = RocksStore(tmp_path, NO_LOG, StoreMemory())
        with pytest.raises(StoreCorrupted) as raised:
            store.scan("data", b"", b"z", rows_max=9)
        errors.append(raised)
        await store.close()


@pytest.mark.parametrize("options", [LOG, NO_LOG])
async def test_a_store_that_is_opened_again_shares_the_cache(
    tmp_path: Path, options: StoreOptions
) -> None:
    """Goal: the memory of a node holds after a restart. The binding would give it its own cache."""
    await filled(tmp_path, options)
    store = RocksStore(tmp_path, options, StoreMemory(block_cache_bytes_max=1_234_567))
    assert set(store.property_by_column("block-cache-capacity").values()) == {"1234567"}
    await store.close()

"""What is particular to RocksDB: damage, crashes, stalls, and the words of its errors."""

from __future__ import annotations

import asyncio
import os
import re
import resource
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random

import pytest

from restate_node.runtime.ports import (
    StoreBusy,
    StoreCorrupted,
    StoreError,
    StoreFull,
    StoreLocked,
    StoreOptions,
)
from restate_node.runtime.real.rocksdb import column_family as rocksdb_family
from restate_node.runtime.real.rocksdb.files import KEPT_SUFFIX
from restate_node.runtime.real.rocksdb.options import StoreMemory
from restate_node.runtime.real.rocksdb.store import UNLOGGED_BYTES, RocksStore, store_error
from tests.waiting import WAIT_S_MAX, until

LOG = StoreOptions(("data", "metadata"), write_buffer_bytes=1 << 20)
NO_LOG = StoreOptions(("data", "metadata"), write_ahead_log=False, write_buffer_bytes=1 << 20)

FILE_BYTES_MAX = 700_000

CRASHING_WRITER = """
import asyncio, os, sys
from pathlib import Path
from restate_node.runtime.ports import StoreOptions
from restate_node.runtime.real.rocksdb.store import RocksStore
from restate_node.runtime.real.rocksdb.options import StoreMemory

async def main() -> None:
    log = sys.argv[2] == "log"
    options = StoreOptions(("data", "metadata"), write_ahead_log=log, write_buffer_bytes=1 << 20)
    store = RocksStore(Path(sys.argv[1]), options, StoreMemory())
    for number in range(20):
        batch = store.batch()
        batch.put("data", b"%03d" % number, b"v" * 100)
        batch.put("metadata", b"tail", b"%03d" % number)
        store.write(batch)
        if number == 9:
            await (store.sync() if log else store.flush())
    os._exit(0)

asyncio.run(main())
"""


def crashed_store(path: Path, kind: str) -> None:
    """A process writes 20 batches, makes 10 of them durable, and is gone."""
    subprocess.run([sys.executable, "-c", CRASHING_WRITER, str(path), kind], check=True)


def put(store: RocksStore, key: bytes, value: bytes) -> None:
    batch = store.batch()
    batch.put("data", key, value)
    store.write(batch)


@pytest.mark.parametrize(("kind", "options"), [("log", LOG), ("no-log", NO_LOG)])
async def test_a_crash_keeps_what_was_durable_and_whole_batches(
    tmp_path: Path, kind: str, options: StoreOptions
) -> None:
    """Goal: durable stays, batches stay whole. How: crash a process, compare both families."""
    crashed_store(tmp_path / "s", kind)
    store = RocksStore(tmp_path / "s", options, StoreMemory())
    rows = store.scan("data", b"", b"\xff", rows_max=99)
    assert len(rows) >= 10
    assert store.get("metadata", b"tail") == rows[-1][0] == b"%03d" % (len(rows) - 1)
    await store.close()


async def test_nothing_overtakes_a_large_batch(tmp_path: Path, monkeypatch) -> None:
    """Goal: a crash keeps a prefix of what was written, though large batches are not logged.
    How: one batch before, one after; copies of the files stand for crashes.
    """
    may_sync, sync_log = threading.Event(), RocksStore._sync_log

    def sync_later(store: RocksStore) -> None:
        may_sync.wait(WAIT_S_MAX)  # The flush would delete files during the copy.
        sync_log(store)

    monkeypatch.setattr(RocksStore, "_sync_log", sync_later)
    large = os.urandom(UNLOGGED_BYTES)
    store = RocksStore(tmp_path / "s", LOG, StoreMemory())
    put(store, b"1", b"small")
    put(store, b"2", large)
    shutil.copytree(tmp_path / "s", tmp_path / "early")
    with pytest.raises(StoreBusy):
        put(store, b"3", b"small")
    may_sync.set()
    await store.sync()
    put(store, b"3", b"small")
    await store.sync()
    shutil.copytree(tmp_path / "s", tmp_path / "late")
    await store.close()
    assert await keys_of(tmp_path / "early") in ([b"1"], [b"1", b"2"])
    assert await keys_of(tmp_path / "late") == [b"1", b"2", b"3"]


async def keys_of(path: Path) -> list[bytes]:
    store = RocksStore(path, LOG, StoreMemory())
    rows = store.scan("data", b"", b"\xff", rows_max=99, bytes_max=1 << 30)
    await store.close()
    return [key for key, _ in rows]


def disk_bytes(path: Path) -> int:
    return sum(file.stat().st_size for file in path.iterdir())


async def test_merging_a_deleted_range_gives_its_disk_back(tmp_path: Path) -> None:
    """Goal: the rows and the log that held them go, what lies beside stays. How: write two
    ranges, a few files of them, delete and merge one."""
    store = RocksStore(tmp_path / "s", LOG, StoreMemory())
    for number in range(64):
        put(store, b"a%02d" % number, os.urandom(1 << 16))
        put(store, b"b%02d" % number, b"kept")
        if number % 8 == 7:
            await store.flush()
    full = disk_bytes(tmp_path / "s")
    batch = store.batch()
    batch.delete_range("data", b"a", b"b")
    store.write(batch)
    await store.compact_range("data", b"a", b"b")
    assert disk_bytes(tmp_path / "s") < full // 10
    assert len(store.scan("data", b"", b"z", rows_max=999)) == 64
    await store.close()


POWER_FAILURE_WRITER = """
import asyncio, os, sys, time
from pathlib import Path
from restate_node.runtime.ports import StoreOptions
from restate_node.runtime.real.rocksdb.store import RocksStore
from restate_node.runtime.real.rocksdb.options import StoreMemory

def write(store: RocksStore, numbers: range) -> None:
    for number in numbers:
        batch = store.batch()
        batch.put("data", b"%03d" % number, bytes((number + 1,)) * 5000)
        store.write(batch)

async def main() -> None:
    path = Path(sys.argv[1])
    options = StoreOptions(("data", "metadata"), write_buffer_bytes=1 << 20)
    store = RocksStore(path, options, StoreMemory())
    write(store, range(10))
    await store.sync()
    watermark = path / "SYNCED"  # A thread creates the file, and only then writes the number.
    while not (watermark.exists() and watermark.read_bytes()):
        await asyncio.sleep(0.01)
    print(max(file.stat().st_size for file in path.glob("*.log")))
    write(store, range(10, 20))
    os._exit(0)

asyncio.run(main())
"""


@dataclass(frozen=True, slots=True)
class Crashed:
    """A store with ten synced writes, then ten others; how many bytes of its log were synced."""

    path: Path
    synced_bytes: int


@pytest.fixture(scope="module")
def crashed(tmp_path_factory: pytest.TempPathFactory) -> Crashed:
    path = tmp_path_factory.mktemp("crashed") / "s"
    command = [sys.executable, "-u", "-c", POWER_FAILURE_WRITER, str(path)]
    synced = subprocess.run(command, check=True, capture_output=True, timeout=60).stdout
    return Crashed(path, int(synced))


def zeroed(content: bytes, start: int, size: int) -> bytes:
    return content[:start] + bytes(len(content[start : start + size])) + content[start + size :]


ENDS: list[tuple[str, Callable[[bytes, int], bytes], int, bool]] = [
    ("nothing happened", lambda log, _: log, 20, False),
    ("the unsynced end is missing", lambda log, synced: log[:synced], 10, False),
    ("it is cut within a write", lambda log, _: log[:-20], 19, False),
    ("it is zeros", lambda log, synced: zeroed(log, synced, 1 << 20), 10, False),
    ("its last part is zeros", lambda log, _: zeroed(log, len(log) - 700, 700), 19, False),
    ("it has a hole", lambda log, synced: zeroed(log, synced + 6000, 4096), 11, False),
    ("it begins with a hole", lambda log, synced: zeroed(log, synced, 4096), 10, False),
    ("it is another file's", lambda log, synced: log[:synced] + b"\x5a" * 9999, 10, False),
    (
        "the block before it is zeros, too",
        lambda log, end: zeroed(log, end - 4000, 1 << 20),
        10,
        False,
    ),
    ("zeros follow it", lambda log, _: log + bytes(1 << 16), 20, False),
    ("a synced write is damaged", lambda log, _: zeroed(log, 12_000, 100), 2, True),
    ("the first write is damaged", lambda log, _: zeroed(log, 100, 100), 0, True),
    ("synced writes are cut off", lambda log, synced: log[: synced - 10_000], 8, True),
    ("the file is empty", lambda _, __: b"", 0, True),
]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("damage", "kept", "lost"), [end[1:] for end in ENDS], ids=[end[0] for end in ENDS]
)
async def test_a_store_opens_after_a_power_failure_and_knows_what_was_synced(
    crashed: Crashed,
    tmp_path: Path,
    damage: Callable[[bytes, int], bytes],
    kept: int,
    lost: bool,
) -> None:
    """Goal: whatever the unsynced end of the log holds, the store opens with all writes before it;
    and it says so if writes that were synced are missing, and keeps that log. How: damage a
    crashed store's log.
    """
    path = tmp_path / "s"
    shutil.copytree(crashed.path, path)
    log = max(path.glob("*.log"), key=lambda file: file.stat().st_size)
    log.write_bytes(damaged := damage(log.read_bytes(), crashed.synced_bytes))
    for _ in range(2):
        store = RocksStore(path, LOG, StoreMemory())
        rows = store.scan("data", b"", b"\xff", rows_max=99)
        assert [key for key, _ in rows] == [b"%03d" % number for number in range(kept)]
        assert store.lost_writes == lost
        await store.close()
    store = RocksStore(path, LOG, StoreMemory())
    put(store, b"new", b"v")
    await store.sync()
    await store.close()
    store = RocksStore(path, LOG, StoreMemory())
    assert not store.lost_writes, "who wrote since then has accepted the loss"
    kept_logs = [file.read_bytes() for file in path.glob(f"*{KEPT_SUFFIX}")]
    assert kept_logs.count(damaged) == (lost and len(damaged) >= crashed.synced_bytes)
    assert store.get("data", b"new") == b"v"
    await store.close()


async def test_a_log_that_ends_before_the_tables_is_refused(tmp_path: Path) -> None:
    """Goal: a store whose families are not of one moment does not open. How: flush one family,
    and damage the log file before it, which the other one needs.
    """
    store = RocksStore(tmp_path / "s", LOG, StoreMemory())
    batch = store.batch()
    batch.put("metadata", b"k", b"v")
    store.write(batch)
    put(store, b"k", b"v")
    await store.compact_range("data", b"", b"\xff")
    shutil.copytree(tmp_path / "s", tmp_path / "crashed")
    await store.close()
    log = min((tmp_path / "crashed").glob("*.log"))
    log.write_bytes(zeroed(log.read_bytes(), 10, 10))
    with pytest.raises(StoreCorrupted):
        RocksStore(tmp_path / "crashed", LOG, StoreMemory())


@contextmanager
def full_disk() -> Generator[None]:
    """No file grows beyond this size: the kernel cuts a write there, as on a full disk."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (FILE_BYTES_MAX, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


async def write_until_full(store: RocksStore) -> int:
    """Each row is durable before the next; how many there are."""
    number = 0
    with pytest.raises(StoreFull):
        while True:
            put(store, b"%03d" % number, os.urandom(100_000))
            await store.sync()
            number += 1
    return number


async def test_a_reopening_waits_for_a_hung_disk(tmp_path: Path, monkeypatch) -> None:
    """Goal: the loop runs, and the store opens after the hang. How: `fsync` waits for the loop."""
    store = RocksStore(tmp_path / "store", LOG, StoreMemory())
    await store.close()
    hangs, has_recovered = threading.Event(), threading.Event()
    monkeypatch.setattr(os, "fsync", lambda _: hangs.set() or has_recovered.wait(WAIT_S_MAX))
    reopening = asyncio.create_task(store.reopen())
    await until(hangs.is_set)
    assert not store.is_open
    has_recovered.set()
    await reopening
    assert store.is_open
    await store.close()


@pytest.mark.medium
@pytest.mark.parametrize("options", [LOG, NO_LOG], ids=["log", "no-log"])
async def test_a_store_survives_a_full_disk(tmp_path: Path, options: StoreOptions) -> None:
    """Goal: nothing that was synced is lost, and the same process goes on. How: fill the disk
    twice, then reopen with space. An error is still known when the store opens again.
    """
    store = RocksStore(tmp_path / "store", options, StoreMemory())
    for _ in range(2):
        with full_disk():
            synced = await write_until_full(store)
            with pytest.raises(StoreFull) as refused:
                put(store, b"later", b"")
        await store.reopen()
        rows = store.scan("data", b"", b"\xff", rows_max=999, bytes_max=1 << 30)
        assert len(rows) >= synced > 0 and not store.lost_writes
        assert refused.value.__traceback__ is not None
        put(store, b"000", b"")
        await store.sync()
        await store.compact()  # A pending compaction would fill the disk before the next write.
    await store.close()


async def test_a_scan_over_a_corrupt_block_raises(tmp_path: Path) -> None:
    """Goal: damage is not the end of the data. How: flip a byte in the middle of a table."""
    store = RocksStore(tmp_path / "s", LOG, StoreMemory())
    for number in range(2000):
        put(store, b"%06d" % number, os.urandom(50))
    await store.flush()
    await store.close()
    table = max((tmp_path / "s").glob("*.sst"), key=lambda path: path.stat().st_size)
    content = bytearray(table.read_bytes())
    content[len(content) // 2] ^= 0xFF
    table.write_bytes(content)
    store = RocksStore(tmp_path / "s", LOG, StoreMemory())
    with pytest.raises(StoreError, match="Corruption"):
        store.scan("data", b"", b"\xff", rows_max=9999)
    await store.close()


async def test_a_store_that_is_behind_asks_for_a_pause(tmp_path: Path) -> None:
    """Goal: backpressure instead of a frozen loop. How: write faster than memtables flush."""
    options = StoreOptions(("data",), write_buffer_bytes=64 * 1024)
    store = RocksStore(tmp_path / "s", options, StoreMemory())
    written = 0
    with pytest.raises(StoreBusy):
        for written in range(5000):
            put(store, b"%06d" % written, b"x" * 30_000)
    async with asyncio.timeout(WAIT_S_MAX):
        while True:
            try:
                put(store, b"again", b"v")
                break
            except StoreBusy:
                await asyncio.sleep(0.001)
    await store.sync()
    assert len(store.scan("data", b"0", b"1", rows_max=9999, bytes_max=1 << 30)) == written
    await store.close()


async def test_families_are_appended_never_reordered(tmp_path: Path) -> None:
    """Goal: rows never change family. How: reopen without a log with other lists."""

    def opened(*families: str) -> RocksStore:
        return RocksStore(
            tmp_path / "s", StoreOptions(families, write_ahead_log=False), StoreMemory()
        )

    store = opened("a", "b")
    batch = store.batch()
    batch.put("b", b"k", b"v")
    store.write(batch)
    await store.flush()
    await store.close()
    with pytest.raises(StoreError, match="append"):
        opened("b", "a")
    store = opened("a", "b", "c")
    assert (store.get("b", b"k"), store.get("c", b"k")) == (b"v", None)
    await store.close()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("IO error: No space left on device: While appending to file: x", StoreFull),
        ("IO error: File too large: While appending to file: x", StoreFull),
        ("Result incomplete: Write stall", StoreBusy),
        ("IO error: lock hold by current process, acquire time 1", StoreLocked),
        ("IO error: While lock file: x/LOCK: Resource temporarily unavailable", StoreLocked),
        ("Corruption: block checksum mismatch", StoreCorrupted),
        ("IO error: While pread offset 0 len 9: x/000011.sst: Input/output error", StoreCorrupted),
        ("IO error: something else", StoreError),
    ],
)
def test_errors_are_distinguished(text: str, expected: type[StoreError]) -> None:
    """Goal: an error says what to do. How: RocksDB's words, as it builds them."""
    assert type(store_error(Exception(text), "write")) is expected


@pytest.mark.skipif(not Path("/proc/thread-self/io").exists(), reason="needs counters of Linux")
async def test_a_lookup_reads_little_of_a_large_table(tmp_path: Path) -> None:
    """Goal: lookups do not slow down as a store grows. How: a filter larger than the cache."""

    def bytes_read() -> int:
        return int(Path("/proc/thread-self/io").read_text().split()[1])

    store = RocksStore(tmp_path / "s", NO_LOG, StoreMemory(block_cache_bytes_max=32 * 1024))
    batch = store.batch()
    for number in range(50_000):
        batch.put("data", b"%d" % number, b"")
    store.write(batch)
    await store.compact()
    await store.reopen()
    before = bytes_read()
    found = [store.get("data", b"%dx" % number) for number in range(100)]
    each = (bytes_read() - before) / len(found)
    await store.close()
    assert set(found) == {None}
    assert each < 16 * 1024


def change(store: RocksStore, rows: dict[bytes, bytes | None]) -> None:
    batch = store.batch()
    for key, value in rows.items():
        if value is None:
            batch.delete("data", key)
        else:
            batch.put("data", key, value)
    store.write(batch)


@pytest.mark.parametrize("before", [{}, {b"another table": b""}])
async def test_the_first_scan_skips_a_mass_deletion(tmp_path, monkeypatch, before) -> None:
    """Goal: the head of a queue is cheap, even if no scan saw its items leave. How: RocksDB
    counts the rows that it passes.
    """

    def passed() -> int:
        statistics = store.property_of_database("options-statistics")
        return int(re.search(r"number.iter.skip COUNT : (\d+)", statistics)[1])

    monkeypatch.setattr(rocksdb_family, "SLOW_SCAN_S", -1)
    store = RocksStore(tmp_path / "s", NO_LOG, StoreMemory())
    keys = [b"q%05d" % number for number in range(5000)]
    change(store, before | dict.fromkeys(keys, b""))
    for key in keys[:-1]:
        change(store, {key: None})
    by_writer = passed()
    head = store.scan("data", b"q", b"r", rows_max=1)
    by_reader = passed() - by_writer
    await store.close()
    assert head == [(keys[-1], b"")]
    assert by_reader <= 2 * rocksdb_family.DELETIONS_PER_SWEEP  # a row and its deletion
    assert 0 < by_writer < 3 * len(keys)


async def test_sweeps_hide_no_row(tmp_path, monkeypatch) -> None:
    """Goal: scans stay right. How: random batches with a sweep after each, beside a dict."""
    monkeypatch.setattr(rocksdb_family, "SLOW_SCAN_S", -1)
    monkeypatch.setattr("restate_node.runtime.real.rocksdb.batch.DELETIONS_PER_SWEEP", 1)
    store, rng, model = RocksStore(tmp_path / "s", NO_LOG, StoreMemory()), Random(1), {}
    keys = [bytes([first]) + bytes(zeros) for first in range(8) for zeros in range(3)]
    for _ in range(2000):
        rows = {key: rng.choice([b"v", None, None]) for key in rng.sample(keys, 3)}
        change(store, rows)
        model |= rows
        start, end, reverse = *sorted(rng.sample(keys, 2)), rng.random() < 0.5
        live = [(key, value) for key, value in model.items() if value and start <= key < end]
        found = store.scan("data", start, end, rows_max=2, reverse=reverse)
        assert found == sorted(live, reverse=reverse)[:2]
    await store.close()


async def test_a_cancelled_checkpoint_writes_nothing_later(tmp_path: Path, monkeypatch) -> None:
    """Goal: the caller can remove the copy. How: cancel while the thread is about to make it."""
    store = RocksStore(tmp_path / "store", StoreOptions(("data",)), StoreMemory())
    make, began, may_end = store._make_checkpoint, threading.Event(), threading.Event()
    monkeypatch.setattr(
        store, "_make_checkpoint", lambda path: (began.set(), may_end.wait(), make(path))
    )
    copying = asyncio.ensure_future(store.checkpoint(str(tmp_path / "copy")))
    await asyncio.to_thread(began.wait)
    copying.cancel()
    for _ in range(5):
        await asyncio.sleep(0)
    has_returned = copying.done()
    may_end.set()
    await asyncio.wait([copying])
    assert not has_returned and copying.cancelled() and (tmp_path / "copy").exists()
    await store.close()


async def test_a_close_flushes_without_the_interpreter_lock(tmp_path: Path) -> None:
    """Goal: the loop runs meanwhile. How: it must see the sorted file while that is incomplete."""
    store = RocksStore(
        tmp_path, StoreOptions(("data",), write_buffer_bytes=64 << 20), StoreMemory()
    )
    for number in range(4000):
        put(store, b"%d" % number, bytes(10_000))
    closing = asyncio.ensure_future(store.close())
    sizes: set[int] = set()
    while not closing.done():
        sizes.add(sorted_bytes(tmp_path))
        await asyncio.sleep(0)
    assert any(1_000_000 < size < 39_000_000 for size in sizes)


def sorted_bytes(directory: Path) -> int:
    return sum(file.stat().st_size for file in directory.glob("*.sst"))


async def test_a_closing_store_gives_no_properties(tmp_path: Path) -> None:
    """Goal: a scrape does not use handles that another thread drops."""
    store = RocksStore(tmp_path, LOG, StoreMemory())
    closing = asyncio.create_task(store.close())
    await asyncio.sleep(0)
    for read in (store.property_by_column, store.property_of_database):
        with pytest.raises(StoreError, match="closed"):
            read("estimate-num-keys")
    await closing

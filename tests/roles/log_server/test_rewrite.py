"""A log store in RocksDB with bad blocks is replaced by a copy that keeps all other rows."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from restate_node.protocol.log.loglet_store import PersistedLoglet
from restate_node.roles.log_server.log_store import (
    DATA,
    DIRECTORY,
    LogStore,
    Put,
    Rows,
    persisted_row,
    position_of,
    run_key,
    run_row,
)
from restate_node.roles.log_server.rewrite import DAMAGED, rewrite
from restate_node.roles.log_server.salvage import PROBES_MAX, SalvageReader
from restate_node.roles.log_server.writer import Writer
from restate_node.runtime.ports import LOCK_FILE, StoreCorrupted, StoreError
from restate_node.runtime.real.clock import RealClock
from restate_node.runtime.real.disk import RealDisk
from restate_node.runtime.real.rocksdb import options
from restate_node.types.messages.log import StoredRun

LOGLETS = (1, 2, 3)
RUNS_PER_FILE = 20


def runs(file: int) -> list[Put]:
    """Each file has runs of all loglets, with three records each."""
    numbers = range(file * RUNS_PER_FILE, (file + 1) * RUNS_PER_FILE)
    return [
        run_row(loglet, StoredRun(1 + 3 * number, 3, bytes([loglet, number]) * 400), 1)
        for loglet in LOGLETS
        for number in numbers
    ]


async def write(writer: Writer, rows: list[Put]) -> None:
    outcome = asyncio.Queue[bool]()
    writer.stage(rows, outcome.put_nowait)
    assert await outcome.get()


async def with_bad_block(
    directory: Path, rows: list[list[Put]], near: bytes, files: str = "*.sst"
) -> RealDisk:
    """A file for each list of rows. A byte flips in the row with that value."""
    disk = RealDisk(directory)
    store = LogStore.open(disk)
    for some in ([persisted_row(loglet, PersistedLoglet()) for loglet in LOGLETS], *rows):
        batch = store.store.batch()
        for row in some:
            batch.put(row.family, row.key, row.value)
        store.store.write(batch)
        await store.store.flush()
    await store.store.close()
    flip(directory, near, files)
    return RealDisk(directory)


def flip(directory: Path, value: bytes, files: str = "*.sst") -> None:
    [table] = [path for path in directory.rglob(files) if value in path.read_bytes()]
    table.write_bytes(table.read_bytes().replace(value, b"?" + value[1:]))


@pytest.mark.medium
@pytest.mark.parametrize("victim", [8, RUNS_PER_FILE - 1, RUNS_PER_FILE])
@pytest.mark.parametrize(
    ("finder", "is_gapless"), [("scrubber", False), ("scrubber", True), ("compaction", False)]
)
def test_only_the_rows_of_a_bad_block_are_lost(
    tmp_path: Path, finder: str, is_gapless: bool, victim: int, monkeypatch
) -> None:
    """Goal: newer files keep their rows, damaged rows stand for all lost ones, and writes go on.
    How: the bad block is within a loglet, or between two. It holds the runs, as in release 0.6.0.
    """
    monkeypatch.setattr(options, "LOG_BLOB_BYTES_MIN", 16 * 1024)
    files = [runs(0), runs(1), runs(2)]

    async def scenario() -> None:
        disk = await with_bad_block(tmp_path, files[:2], files[0][victim].value)
        store, failures = LogStore.open(disk), list[StoreError]()
        writer = Writer(store.store, failures.append, store.corruption.note_files)
        running = asyncio.create_task(writer.run())
        with suppress(StoreCorrupted):
            await (store.scrub(RealClock()) if finder == "scrubber" else store.store.compact())
        writing = asyncio.create_task(write(writer, files[2]))
        await store.corruption.changes.until(lambda _: store.corruption.files is not None)
        await rewrite(store, writer, disk, lambda _: is_gapless)
        await writing
        await store.store.compact()
        kept = dict(store.store.scan(DATA, b"", b"\xff", rows_max=1000))
        lost = [row.key for rows in files for row in rows if kept.get(row.key) != row.value]
        assert files[0][victim].key in lost and len(lost) <= 6
        assert store.corruption.rows >= {key for key, value in kept.items() if not value}
        for key in lost:
            before = max(other for other in kept if other <= key)
            assert before in store.corruption.rows and position_of(before)[0] == position_of(key)[0]
        assert not is_gapless or store.corruption.rows <= set(lost)
        assert not failures and store.corruption.files is None
        running.cancel()
        await store.store.close()

    asyncio.run(asyncio.wait_for(scenario(), 30))
    assert {path.name for path in tmp_path.iterdir()} == {LOCK_FILE, DIRECTORY, DAMAGED}


def test_only_a_damaged_run_of_a_blob_file_is_lost(tmp_path: Path) -> None:
    """Goal: long runs are repaired like short ones. How: a byte flips in one of them."""
    rows = [
        run_row(loglet, StoredRun(1 + 2000 * number, 2000, bytes([loglet, number]) * 10_000), 1)
        for loglet in LOGLETS
        for number in range(3)
    ]

    async def scenario() -> None:
        disk = await with_bad_block(tmp_path, [rows], rows[4].value, "*.blob")
        store, failures = LogStore.open(disk), list[StoreError]()
        writer = Writer(store.store, failures.append, store.corruption.note_files)
        running = asyncio.create_task(writer.run())
        with pytest.raises(StoreCorrupted):
            await store.scrub(RealClock())
        await rewrite(store, writer, disk, lambda _: True)
        kept = dict(store.store.scan(DATA, b"", b"\xff", rows_max=1000))
        assert kept == {row.key: row.value for row in rows} | {rows[4].key: b""}
        assert store.corruption.rows == {rows[4].key} and not failures
        running.cancel()
        await store.store.close()

    asyncio.run(asyncio.wait_for(scenario(), 30))


def flip_pointers(directory: Path) -> None:
    table = max(directory.rglob("*.sst"), key=lambda file: file.stat().st_size)
    content = bytearray(table.read_bytes())
    content[6000] ^= 0xFF
    table.write_bytes(content)


async def test_a_bad_block_of_pointers_loses_only_its_runs(tmp_path: Path) -> None:
    """Goal: a damaged row stands for them, and later runs stay. How: the second block flips."""
    rows = [run_row(1, StoredRun(1 + 3 * n, 3, b"%04d" % n * 100), 1) for n in range(1000)]
    disk = await with_bad_block(tmp_path, [rows], rows[0].value, "*.blob")
    flip_pointers(tmp_path)
    store, failures = LogStore.open(disk), list[StoreError]()
    writer = Writer(store.store, failures.append, store.corruption.note_files)
    running = asyncio.create_task(writer.run())
    await rewrite(store, writer, disk, lambda _: True)
    kept = dict(store.store.scan(DATA, b"", b"\xff", rows_max=1000))
    blob, *block = [n for n, row in enumerate(rows) if kept.get(row.key) != row.value]
    assert block == list(range(block[0], block[-1] + 1)) and len(block) < 250
    assert store.corruption.rows == {rows[blob].key, rows[block[0]].key} and not failures
    running.cancel()
    await store.store.close()


def test_rows_after_long_damage_are_salvaged() -> None:
    """Goal: one empty row stands for the damage, and the search is bounded. How: twice as many
    unreadable offsets as probes, between two sound rows.
    """
    damaged, probed = range(4, 2 * PROBES_MAX), []
    before, after = (run_row(1, StoredRun(first, 3, b"abc"), 1) for first in (1, 4 * PROBES_MAX))

    def get(_family: str, key: bytes) -> None:
        probed.append(key)
        if position_of(key)[1] in damaged:
            raise StoreCorrupted("bad block")

    def scan(_family: str, start: bytes, _end: bytes, *, rows_max: int, **_: object) -> Rows:
        if start <= before.key and rows_max == 1:
            return [(before.key, before.value)]
        if position_of(start)[1] < damaged.stop:
            raise StoreCorrupted("bad block")
        return [(after.key, after.value)] if start <= after.key else []

    reader = SalvageReader(SimpleNamespace(get=get, scan=scan), 1, 0, is_gapless=False)
    rows = [row for page in reader.pages() for row in page]
    assert rows == [(before.key, before.value), (run_key(1, 4), b""), (after.key, after.value)]
    assert len(probed) <= 1 + PROBES_MAX

"""Replaces a log store that has corrupted files with a copy of all that can be read.

    pause the writer ─▶ copy to log-store-new ─▶ close ─▶ log-store-new       to log-store-complete
                                                          log-store           to log-store-damaged
                        the writer opens it again ◀────── log-store-complete  to log-store

RocksDB cannot drop a bad block, and stops all writes when a compaction meets one. So writing the
records again would not be enough. The copy has corrupted rows instead of bad blocks (`salvage`).

During the copy the server answers reads, and asks sequencers to retry, as with a full disk. After a
crash between the renames, `LogStore.open` does the last one.

Seals and trim points have no copies on other servers. If they are corrupted, the store stays as it
is, and an operator has to treat it as lost.

Driven by `self_healing`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, TypeAlias

from restate_node.cluster import store_generations
from restate_node.roles.log_server.corruption import CorruptionRepairError
from restate_node.roles.log_server.log_store import (
    COMPLETE_COPY,
    DATA,
    DIRECTORY,
    METADATA,
    REPLACE_ADVICE,
    STORE_OPTIONS,
    CorruptStore,
    LogStore,
    Rows,
)
from restate_node.roles.log_server.salvage import SalvageReader
from restate_node.roles.log_server.writer import BUSY_PAUSE_S, Writer
from restate_node.runtime.ports import Disk, KeyValueStore, StoreBusy, StoreCorrupted, StoreError
from restate_node.types.ids import LogletId

NEW_COPY: Final = f"{DIRECTORY}-new"
DAMAGED: Final = f"{DIRECTORY}-damaged"

Pages: TypeAlias = Iterator[tuple[str, Rows]]
"""Pages of rows, each with its column family. They are read lazily."""


async def rewrite(
    store: LogStore, writer: Writer, disk: Disk, is_gapless: Callable[[LogletId], bool]
) -> None:
    """Copy the sound rows into a new store, and switch to it. Raises CorruptionRepairError,
    StoreError. The old store is then still in use, unless a rename failed.
    """
    try:
        for _ in store.metadata_pages():
            await asyncio.sleep(0)
        await disk.discard(NEW_COPY)
        _check_space(disk)
        await disk.probe()  # See `Disk.open_store`.
        async with store.writing_directly:
            await _replace(store, writer, disk, _pages(store, is_gapless))
    except (StoreCorrupted, CorruptStore) as error:
        raise CorruptionRepairError(f"its seals are damaged ({error}): {REPLACE_ADVICE}") from None
    finally:
        await disk.discard(NEW_COPY)


async def _replace(store: LogStore, writer: Writer, disk: Disk, pages: Pages) -> None:
    async with writer.paused():
        await _copy(pages, disk)
        with suppress(StoreError):  # It is closed all the same, and the copy is durable.
            await store.store.close()
        _swap(disk, writer)
        store.corruption.note_new_files()
    await writer.resumed()


def _check_space(disk: Disk) -> None:
    size_bytes = sum(file.size_bytes for file in disk.list_files(DIRECTORY))
    if disk.space().free_bytes < size_bytes:
        raise CorruptionRepairError(
            f"the repair needs free space to copy the directory {DIRECTORY}"
        )


async def _copy(pages: Pages, disk: Disk) -> None:
    copy = disk.open_store(NEW_COPY, STORE_OPTIONS)
    try:
        for family, rows in pages:
            await _write(copy, family, rows)
        await copy.flush()
    finally:
        await copy.close()
    if (generation := disk.read_file(f"{DIRECTORY}/{store_generations.FILE}")) is not None:
        disk.write_file(f"{NEW_COPY}/{store_generations.FILE}", generation)


def _pages(store: LogStore, is_gapless: Callable[[LogletId], bool]) -> Pages:
    for rows, trim_points in store.metadata_pages():
        yield METADATA, rows
        for loglet, trim_point in trim_points.items():
            salvage = SalvageReader(store.store, loglet, trim_point, is_gapless=is_gapless(loglet))
            for page in salvage.pages():
                for key, value in page:
                    store.sound_run(key, value)  # reports the corrupted ones
                yield DATA, page


async def _write(copy: KeyValueStore, family: str, rows: Rows) -> None:
    await asyncio.sleep(0)
    while rows:
        batch = copy.batch()
        for key, value in rows:
            batch.put(family, key, value)
        with suppress(StoreBusy):
            copy.write(batch)
            return
        await asyncio.sleep(BUSY_PAUSE_S)


def _swap(disk: Disk, writer: Writer) -> None:
    """Replace the store with the finished copy.

    The replaced store is kept aside, unless an earlier corrupted store is still kept. Raises
    StoreError.
    """
    try:
        disk.rename(NEW_COPY, COMPLETE_COPY)
        disk.rename(DIRECTORY, NEW_COPY if disk.exists(DAMAGED) else DAMAGED)
        disk.rename(COMPLETE_COPY, DIRECTORY)
    except StoreError as error:
        writer.fail(error)  # It is unknown which store the next start takes, so neither may change.
        raise

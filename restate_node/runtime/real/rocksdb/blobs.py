"""Frees the space that deleted rows take in the blob files of a store.

A flush writes each long row into a blob file, and only a pointer to it into the sorted file. So
compactions do not write such rows again. But a blob file goes only with its last row, and each
flush makes a new one, however small:

    file 1  ▒▒▒▒▒█▒▒      █ a row
    file 2  █             ▒ a deleted row
    file 3  ▒▒█▒▒▒▒▒▒▒    ─ collect ─▶  file 4  ███

RocksDB's own collector moves a fixed share of all blobs in every compaction, which costs more than
blob files save. So it is off, until the waste is as large as the data. A collection then writes
less than it frees.

A quiet partition would be collected again and again, for the number of its files. So after such a
collection its flushes make no blob files, and the compaction of several flushes makes one.

A compaction of the whole store does not wait for that much waste: an operator has asked for it, or
the disk is nearly full.

Log records from 128 bytes lie in blob files, so that a trim writes only pointers. That costs the
CPU time of a checksum, and a corrupted block of pointers affects about 200 batches. The rows of a
partition lie there from 1 KiB. An uncached scan then reads the disk for each row, and a snapshot
needs a request for each file.

Driven by `store`, after flushes and compactions.
"""

from __future__ import annotations

import asyncio
import shutil
import threading
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from itertools import accumulate
from pathlib import Path
from typing import Final, NamedTuple

import structlog
from rocksdict import BottommostLevelCompaction, CompactOptions, Rdict

from restate_node.runtime.real.rocksdb.compaction import compact

logger = structlog.get_logger(__name__)

FILE_WASTE_BYTES: Final = 1024 * 1024
"""The waste that each blob file counts as: it needs a handle, and a request in each snapshot."""
WASTE_BYTES_MIN: Final = 32 * 1024 * 1024
STEP_BYTES: Final = 128 * 1024 * 1024
"""How much of the oldest files one step moves. This bounds the space that the step needs, and how
long other compactions wait.
"""

_IS_ENABLED: Final = "enable_blob_garbage_collection"
_OLDEST_SHARE: Final = "blob_garbage_collection_age_cutoff"
_FIRST_LEVEL: Final = "blob_file_starting_level"
_STEP_BYTES: Final = "max_compaction_bytes"
_PROPERTIES: Final = (
    "num-blob-files",
    "live-blob-file-size",
    "live-blob-file-garbage-size",
    "live-sst-files-size",
)


class BlobUsage(NamedTuple):
    """The sizes of a column family's blob files, and their waste."""

    files: int
    blob_bytes: int
    deleted_bytes: int
    """The part of `blob_bytes` whose deletion a compaction has seen."""
    sorted_bytes: int

    @staticmethod
    def of(rows: Rdict) -> BlobUsage:
        return BlobUsage(*(rows.property_int_value(f"rocksdb.{name}") or 0 for name in _PROPERTIES))

    @property
    def waste_share(self) -> float:
        """The ratio of wasted bytes to live bytes."""
        data_bytes = self.blob_bytes - self.deleted_bytes + self.sorted_bytes
        waste_bytes = self.deleted_bytes + self.files * FILE_WASTE_BYTES
        return waste_bytes / max(data_bytes, WASTE_BYTES_MIN)

    @property
    def has_small_files(self) -> bool:
        """Whether the per-file overhead of the blob files wastes more than their deleted rows."""
        return self.files * FILE_WASTE_BYTES > self.deleted_bytes

    @property
    def step_files(self) -> int:
        """How many blob files one step of a collection rewrites.

        Each step also rewrites all sorted files, so it takes blob files of at least their size.
        """
        step_bytes = max(STEP_BYTES, self.sorted_bytes)
        return max(1, min(self.files, self.files * step_bytes // max(1, self.blob_bytes)))

    def fitting_files(self, sizes: Sequence[int], free_bytes: int) -> int:
        """How many of the oldest blob files one step can rewrite within half of the free space.

        If even the oldest file is too large for that, it is rewritten alone, provided that its live
        rows probably fit.
        """
        files = sum(total <= free_bytes // 2 for total in accumulate(sizes[: self.step_files]))
        live_share = 1 - self.deleted_bytes / max(1, self.blob_bytes)
        return files or int(sum(sizes[:1]) * live_share < free_bytes)


class BlobCollector:
    """Frees the blob files of a store, on a thread of its own: that may take minutes."""

    def __init__(self, store: str, *, is_flushed_often: bool = False) -> None:
        self._store = store
        self._is_flushed_often = is_flushed_often
        self._thread: threading.Thread | None = None
        self._is_stopping = False

    @property
    def is_running(self) -> bool:
        return self._thread is not None and self._thread.is_alive()

    def poll(self, columns: Iterable[Rdict]) -> None:
        """Start garbage collection of blob files if their waste exceeds their live data."""
        for rows in columns:
            if not self.is_running and BlobUsage.of(rows).waste_share > 1:
                self._start(partial(self._collect, rows))

    async def free_all(
        self, database: Rdict, columns: Sequence[Rdict], kept_share: float, step_bytes: int
    ) -> None:
        """Compact the sorted files, and garbage-collect the blob files.

        One step merges at most `step_bytes`. The fraction `kept_share` of deleted blobs may remain.
        Raises plain exceptions. Cancellation leaves it running.
        """

        def work() -> None:
            for rows in columns:
                self._free(database, rows, kept_share, step_bytes)

        await asyncio.wrap_future(self._start(work))

    def stop(self, database: Rdict) -> None:
        """End a collection. Blocks. The database can then only be closed."""
        if self._thread is not None:
            self._is_stopping = True
            if self.is_running:
                database.cancel_all_background(False)
            self._thread.join()
            self._thread, self._is_stopping = None, False

    def _start(self, work: Callable[[], None]) -> Future[None]:
        """Run work on the collector's thread, after the earlier work."""
        former, done = self._thread, Future[None]()
        done.set_running_or_notify_cancel()

        def run() -> None:
            if former is not None:
                former.join()
            try:
                work()
                done.set_result(None)
            except Exception as error:
                logger.debug("blob files not collected", store=self._store, reason=str(error))
                done.set_exception(error)

        self._thread = threading.Thread(target=run, daemon=True)
        self._thread.start()
        return done

    def _collect(self, rows: Rdict) -> None:
        """Rewrite the oldest blob files, each at most once, until the waste is half the live data.

        Corruption or a full disk is reported by the store's next write.
        """
        use = BlobUsage.of(rows)
        if self._is_flushed_often:
            rows.set_options({_FIRST_LEVEL: "1" if use.has_small_files else "0"})
        self._move_oldest(rows, rows, lambda use: use.waste_share > 1 / 2)

    def _free(self, database: Rdict, rows: Rdict, kept_share: float, step_bytes: int) -> None:
        fitting_bytes = max(FILE_WASTE_BYTES, _free_bytes(rows) // 2)
        if fitting_bytes < step_bytes:  # `set_options` syncs a file while it holds the GIL.
            rows.set_options({_STEP_BYTES: str(fitting_bytes)})
        try:
            compact(database, rows, None, None)  # Only this shows which blobs are deleted.
            self._move_oldest(
                database, rows, lambda use: use.deleted_bytes > kept_share * use.blob_bytes
            )
        finally:
            if fitting_bytes < step_bytes:
                rows.set_options({_STEP_BYTES: str(step_bytes)})
        if self._is_stopping:
            raise OSError("the store was closed meanwhile")

    def _move_oldest(
        self, database: Rdict, rows: Rdict, goes_on: Callable[[BlobUsage], bool]
    ) -> None:
        """Rewrite the oldest blob files while `goes_on` holds, each at most once.

        Each step is small enough to fit on the disk.
        """
        everything = CompactOptions()
        everything.set_bottommost_level_compaction(BottommostLevelCompaction.force_optimized())
        use = BlobUsage.of(rows)
        files_left = use.files
        while files_left > 0 and use.files and goes_on(use) and not self._is_stopping:
            files = min(files_left, use.fitting_files(_blob_sizes(rows), _free_bytes(rows)))
            if not files:
                raise OSError("No space left for a copy of the rows of its oldest blob file")
            oldest_share = min(1.0, (files + 0.5) / use.files)  # RocksDB rounds down
            rows.set_options({_IS_ENABLED: "true", _OLDEST_SHARE: f"{oldest_share:f}"})
            try:
                compact(database, rows, None, None, everything)
            finally:
                rows.set_options({_IS_ENABLED: "false"})
            files_left -= files
            use = BlobUsage.of(rows)


def _free_bytes(rows: Rdict) -> int:
    return shutil.disk_usage(rows.path()).free


def _blob_sizes(rows: Rdict) -> list[int]:
    """The sizes of the blob files, oldest first."""
    sizes: list[int] = []
    for file in sorted(Path(rows.path()).glob("*.blob"), key=lambda file: int(file.stem)):
        with suppress(FileNotFoundError):
            sizes.append(file.stat().st_size)
    return sizes

"""`KeyValueStore` on RocksDB, through rocksdict. `column_family` has its scans.

The binding has traps that lose data without an error; each was reproduced, each is closed here.

    trap                                            answer
    it holds the interpreter lock while it waits    `write` never waits: no sync, no slowdown;
                                                    `GroupCommit` syncs the log on a thread, with
                                                    the one call that releases the lock
    a bounded iterator points into ReadOptions      `_BoundedIterator` owns all three
      and bytes that Python may free: it gave
      1 row of 10,000
    `items()` ends at a corrupt block, as if        the raw iterator, whose status is asked for
      there were no more rows
    `set_iterate_lower_bound` sets the upper one    seek, and compare when going backwards
    `flush()` flushes one column family             see below
    handles keep the files locked after `close()`,  `ColumnFamilyScanner` owns them and drops them
      also those in the frames of a traceback
    a dropped handle flushes, and holds the         `ColumnFamilyScanner` closes it first, which
      interpreter lock meanwhile                    releases the lock
    `compact_range` never raises                    `compaction` asks for the errors
    the default mode pickles                        raw mode everywhere
    it reads the options of column families         each column family is named, with its options
      from a file, unless they are given
    opening deletes files that it does not know     `files` checks the directory first

**Families.** With a write-ahead log a family is a column family: the log keeps them in step.
Without one, column families are flushed one after the other, and a crash in between leaves half of
a batch behind. So a store without a log keeps its families in one column family, distinguished by
the first byte of the key; what is flushed of it is always a prefix of its history. Both are a pair
(prefix, column), and the code below does not ask which.

    with a log       "data" ─ ("", column "data")       "metadata" ─ ("", column "metadata")
    without          "state" ─ (0x00, default column)   "journal" ─ (0x01, default column)

The byte is the position in `StoreOptions.families`: new families go at the end. The list is stored
beside the data and compared when the store is opened.

**Large batches.** RocksDB needs 2 ms for each MiB of its log, and the interpreter waits. So a batch
above `UNLOGGED_BYTES` leaves the log out, and the next sync writes it to a sorted file, on the
thread. Nothing may become durable before it: until then the store is busy.

**A full disk.** RocksDB may have written a part of the batch that it refused, and what it does next
depends on which of its files was cut. So after a failed write the store takes no other one, until
`reopen` has closed the database and read what the files hold.

**Opening after a power failure.** The end of the write-ahead log that was never synced may hold
anything, also zeros or holes, which RocksDB's strict recovery takes for corruption. Such a log is
replayed up to there. `SyncWatermark` then tells whether writes that were synced are missing, too.
If so, the corrupted log stays beside the store, under another name.

Opening and the links of a checkpoint hold the interpreter lock for a few fsyncs: the binding has no
other way.

Driven by the loop, except for the commit and the asynchronous methods, which run on threads.
"""

from __future__ import annotations

import asyncio
import re
import threading
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from pathlib import Path, PurePath

import structlog
from rocksdict import Checkpoint, Rdict

from restate_node.runtime.ports import (
    StoreBusy,
    StoreCorrupted,
    StoreError,
    StoreFull,
    StoreLocked,
    StoreOptions,
    WriteBatch,
)
from restate_node.runtime.real.file_writes import sync_directory
from restate_node.runtime.real.rocksdb.batch import RocksBatch
from restate_node.runtime.real.rocksdb.blobs import BlobCollector
from restate_node.runtime.real.rocksdb.column_family import ColumnFamilyScanner
from restate_node.runtime.real.rocksdb.compaction import compact
from restate_node.runtime.real.rocksdb.files import (
    check_files,
    drop_cache,
    keep_logs,
    note_manifest,
)
from restate_node.runtime.real.rocksdb.group_commit import GroupCommit
from restate_node.runtime.real.rocksdb.options import (
    StoreMemory,
    WalRecoveryMode,
    compact_by_age,
    compaction_bytes_max,
    rocksdb_options,
    write_options,
)
from restate_node.runtime.real.rocksdb.prefetch import Prefetcher
from restate_node.runtime.real.rocksdb.sync_watermark import SyncWatermark
from restate_node.runtime.real.threads import finish, forget
from restate_node.runtime.waiters import shielded

logger = structlog.get_logger(__name__)

DEFAULT_COLUMN = "default"
FAMILIES_MAX = 200
FAMILIES_KEY = b"\xff families"
"""The key of the stored list of families. It lies above every prefix, so no scan of a family meets
it."""
NO_SPACE = ("No space left", "Disk quota exceeded", "File too large")
"""Errors for a full disk, a user's quota, and `ulimit -f`. An operator can raise each limit."""
UNREADABLE = re.compile(r"While pread .*\.(sst|blob): Input/output error|\.blob: No such file")
"""Matches the errors of a bad sector, or of a lost blob file: RocksDB misses that only when it
reads a row."""
UNLOGGED_BYTES = 8 * 1024 * 1024
SIZES = ("total-blob-file-size", "total-sst-files-size", "size-all-mem-tables")
"""The properties that add up to a store's size. Rows in memory count, since they are in the
write-ahead log, or will soon be in files."""
MARK_AFTER_S = 1.0
"""How long after a sync `SyncWatermark` learns of it; syncs in between share one mark."""
_THREADS = ThreadPoolExecutor(thread_name_prefix="store")
"""The threads for blocking calls of RocksDB. They are not the loop's own: flushes on a disk that
hangs would occupy all of those."""


def store_error(error: Exception, doing: str) -> StoreError:
    """Map an error to the port's by its message: rocksdict raises only plain `Exception`s."""
    text = str(error)
    match text:
        case _ if any(words in text for words in NO_SPACE):
            return StoreFull(f"{doing}: {text}: free space on the disk")
        case _ if text.startswith("Result incomplete"):
            return StoreBusy(f"{doing}: compaction is behind: try again in a few milliseconds")
        case _ if "lock hold by" in text or "While lock file" in text:
            return StoreLocked(f"{doing}: {text}: stop the other process first")
        case _ if text.startswith("Corruption") or UNREADABLE.search(text):
            return StoreCorrupted(f"{doing}: {text}")
        case _:
            return StoreError(f"{doing}: {text}")


class RocksStore:
    """One open RocksDB database. Use it on one event loop."""

    def __init__(
        self,
        path: PurePath,
        options: StoreOptions,
        memory: StoreMemory,
        local_path: Callable[[str], Path] = Path,
        synced: Callable[[], None] = lambda: None,
    ) -> None:
        """Open or create; blocks for a few fsyncs. Raises StoreError, StoreLocked.

        `local_path` says where a path of the port is; `synced` is called on a thread after each
        sync of the log.
        """
        assert 0 < len(options.families) <= FAMILIES_MAX, options.families
        assert len(set(options.families)) == len(options.families), options.families
        self._path = Path(path)
        self._options = options
        self._memory = memory
        self._local_path = local_path
        self._synced = synced
        self._write_options = write_options(logged=options.write_ahead_log)
        self._without_log = write_options(logged=False)
        self._unlogged: ColumnFamilyScanner | None = None
        """The family with a large batch that is only in memory."""
        self._database: Rdict | None = None
        self._families: dict[str, ColumnFamilyScanner] = {}
        self._threads: set[asyncio.Future[None]] = set()
        self._closing: asyncio.Future[None] | None = None
        self._mark: SyncWatermark | None = None
        self._marking: asyncio.TimerHandle | None = None
        self._noting = threading.Lock()
        self._blobs = BlobCollector(self._path.name, is_flushed_often=not options.write_ahead_log)
        self._prefetcher = Prefetcher()
        self.deleted_share_max = 1.0
        """The share of deleted rows that the last compaction may have kept. 1 after any later
        write, and after a failure."""
        self._group_commit = self._begin()

    def _begin(self) -> GroupCommit:
        name = self._path.name
        try:
            self._open(self._options, self._memory)
        except StoreError:
            self._close_database()
            raise
        except Exception as error:
            self._close_database()
            mapped = store_error(error, f"open store {name}")
            if type(mapped) is StoreError:
                mapped = StoreError(
                    f"{mapped}: check the disk, and the permissions of {self._path}"
                )
            raise mapped from error
        self._note_manifest()
        commit = self._sync_log if self._options.write_ahead_log else self._flush_families
        return GroupCommit(commit, f"sync {name}")

    # ------------------------------------------------------------ on the loop

    def get(self, family: str, key: bytes) -> bytes | None:
        """The value, or None. Raises StoreError."""
        try:
            home = self._families[family]
            return home.rows.get(home.prefix + key)
        except Exception as error:
            raise self._error(error, "read") from error

    def scan(
        self,
        family: str,
        start: bytes,
        end: bytes,
        *,
        rows_max: int,
        bytes_max: int = 4 * 1024 * 1024,
        reverse: bool = False,
        keys_only: bool = False,
        cached: bool = True,
    ) -> list[tuple[bytes, bytes]]:
        """Rows of `[start, end)`, up to either limit, at least one. Raises StoreError."""
        assert rows_max > 0, rows_max
        try:
            return self._families[family].scan(
                start, end, rows_max, bytes_max, reverse, keys_only, cached
            )
        except Exception as error:
            raise self._error(error, "scan") from error

    def estimate_rows(self, family: str) -> int:
        """About how many rows a compaction of the family reads. Raises StoreError."""
        self._check_open()
        return self._families[family].rows.property_int_value("rocksdb.estimate-num-keys") or 0

    def batch(self) -> RocksBatch:
        """An empty batch for this store."""
        return RocksBatch(self._families)

    def write(self, batch: WriteBatch) -> None:
        """Make a batch visible; never waits. Raises StoreError, StoreBusy, StoreFull."""
        assert isinstance(batch, RocksBatch), "a batch of another store"
        if (failure := self._group_commit.failure) is not None:
            raise type(failure)(*failure.args) from failure
        if self._unlogged is not None:
            raise StoreBusy(
                "a large batch is on its way to the disk: try again in a few milliseconds"
            )
        unlogged = batch.large_family(UNLOGGED_BYTES) if self._options.write_ahead_log else None
        chosen = self._write_options if unlogged is None else self._without_log
        try:
            self._opened().write(batch.raw, chosen)
        except Exception as error:
            mapped = self._error(error, "write")
            if not isinstance(mapped, StoreBusy):
                # RocksDB may have written half of a log record: nothing behind it can be trusted.
                self._group_commit.fail(mapped)
            raise mapped from error
        batch.written()
        self.deleted_share_max = 1.0
        if unlogged is not None:
            self._unlogged = unlogged
            # If this sync fails, the next caller gets the error.
            self._group_commit.join_round().add_done_callback(forget)

    def sync(self) -> Awaitable[None]:
        """Wait until all earlier writes are durable. Starts no task. Without a log: flush."""
        if self._marking is None and self._mark is not None:
            self._marking = asyncio.get_running_loop().call_later(MARK_AFTER_S, self._mark_synced)
        return self._group_commit.join_round()

    def _mark_synced(self) -> None:
        """Advance the sync watermark: write and sync its row, then record it in its file.

        The row follows all synced writes.
        """
        assert self._mark is not None
        self._marking = None
        if self._group_commit.failure is not None:
            return
        try:
            number = self._mark.write_row()
        except Exception:  # busy or failed: callers see it at their next write
            return
        self._group_commit.join_round().add_done_callback(lambda done: self._promise(number, done))

    def _promise(self, number: int, synced: asyncio.Future[None]) -> None:
        mark = self._mark
        if synced.cancelled() or synced.exception() is not None or self._closing is not None:
            return
        assert mark is not None

        def promise() -> None:
            mark.promise(number)
            self._note_manifest()  # RocksDB also flushes by itself

        self._start_thread(promise)

    @property
    def lost_writes(self) -> bool:
        """Whether writes that were synced before this opening are missing."""
        return self._mark is not None and self._mark.lost_writes

    @property
    def is_open(self) -> bool:
        """Whether the store is open, and `close` has not been called."""
        return self._closing is None and self._database is not None

    @property
    def size_bytes(self) -> int:
        """The approximate size of the store on the disk. 0 while it is closed."""
        columns = [home.rows for home in self._columns()] if self.is_open else []
        return sum(rows.property_int_value(f"rocksdb.{n}") or 0 for rows in columns for n in SIZES)

    @property
    def column_families(self) -> int:
        """The number of RocksDB's column families. Families of the port may share one."""
        return len(self._columns())

    def property_of_database(self, name: str) -> str:
        """A property of RocksDB. Raises StoreError."""
        self._check_open()
        return self._opened().property_value(f"rocksdb.{name}") or ""

    def property_by_column(self, name: str) -> dict[str, str]:
        """A property of RocksDB, for each column family. Raises StoreError."""
        self._check_open()
        columns = self._options.families if self._options.write_ahead_log else (DEFAULT_COLUMN,)
        values = (home.rows.property_value(f"rocksdb.{name}") or "" for home in self._columns())
        return dict(zip(columns, values, strict=False))

    # ------------------------------------------------------------ on threads

    async def flush(self) -> None:
        """Write the memtables of all families to sorted files. Cancellation leaves it running."""
        await self._in_thread(self._flush_families)
        self._poll_blobs()

    async def prefetch(self, family: str, keys: Sequence[bytes]) -> bool:
        """Read rows on a thread if they may be on the disk only. Cancellation leaves it running."""
        if not self._prefetcher.pays():
            return False
        await self._in_thread(lambda: self._prefetcher.read(self._families[family], keys))
        return True

    async def drop_cache(self) -> None:
        """Make the operating system read the files from the disk again."""
        await self._in_thread(lambda: drop_cache(self._path))

    async def compact(self, kept_share: float = 0.0) -> None:
        """Compact all files, and free the space of deleted rows.

        Deleted rows may still take the fraction `kept_share` of the blob files. Cancellation leaves
        the compaction running, and `close` ends it.
        """
        self.deleted_share_max = kept_share
        try:
            await self._in_thread(self._flush_families)
            self._check_open()
            columns, step_bytes = self._columns(), compaction_bytes_max(self._options)
            rows = [home.rows for home in columns]
            await self._blobs.free_all(self._opened(), rows, kept_share, step_bytes)
        except Exception as error:
            self.deleted_share_max = 1.0
            raise self._error(error, "compact") from error
        self._poll_blobs()

    async def compact_range(self, family: str, start: bytes, end: bytes) -> None:
        """Merge the files that overlap the range. Cancellation leaves it running."""
        self._check_open()
        home = self._families[family]
        await self._in_thread(lambda: self._compact(home, home.prefix + start, home.prefix + end))
        self._poll_blobs()

    def _poll_blobs(self) -> None:
        if self._options.blob_files and self.is_open:
            self._blobs.poll(home.rows for home in self._columns())

    async def checkpoint(self, path: str) -> None:
        """Copy the store, by hard links, into a directory that does not exist yet.

        If cancelled, it first completes a copy that has begun, so that the caller can remove it.
        The memtables are flushed first: making the checkpoint holds the interpreter lock, and
        flushing does not.
        """
        directory = self._local_path(path)
        await self._in_thread(self._flush_families)
        await finish(self._in_thread(lambda: self._make_checkpoint(directory)))

    async def close(self) -> None:
        """Sync the log, if any; release files and lock. Idempotent; continues if cancelled."""
        if self._closing is None:
            self._closing = asyncio.ensure_future(self._close())
        await shielded(self._closing)

    async def reopen(self) -> None:
        """Close, and open what the files hold; blocks. Raises StoreError, and is closed then."""
        with suppress(OSError):  # If the disk hangs, wait here, without the loop.
            await asyncio.to_thread(sync_directory, self._path.parent)
        with suppress(StoreError):  # It is closed all the same, and `lost_writes` shows any loss.
            await self.close()
        self._group_commit = self._begin()
        self._closing = self._marking = self._unlogged = None

    async def _close(self) -> None:
        if self._threads:
            await asyncio.wait(self._threads)
        try:
            if self._database is not None and self._group_commit.failure is None:
                await self._sync_last()
            await asyncio.to_thread(self._group_commit.stop)
        finally:
            await asyncio.to_thread(self._close_database)
            await asyncio.to_thread(self._note_manifest)

    async def _sync_last(self) -> None:
        mark, number = self._mark, 0
        if mark is not None and self._marking is not None:
            self._marking.cancel()
            with suppress(Exception):  # as in `_mark_synced`
                number = mark.write_row()
        await self._group_commit.join_round()
        if mark is not None:
            await asyncio.to_thread(mark.promise, number)

    async def _in_thread(self, work: Callable[[], None]) -> None:
        self._check_open()
        # Shielded: `close` must know of threads that outlive their caller.
        await shielded(self._start_thread(work))

    def _start_thread(self, work: Callable[[], None]) -> asyncio.Future[None]:
        running = asyncio.get_running_loop().run_in_executor(_THREADS, copy_context().run, work)
        self._threads.add(running)
        running.add_done_callback(self._threads.discard)
        running.add_done_callback(forget)
        return running

    def _sync_log(self) -> None:
        unlogged = self._unlogged
        try:
            self._opened().flush_wal(True)
            if unlogged is not None:
                unlogged.rows.flush(True)
                self._unlogged = None
        except Exception as error:
            raise self._error(error, "sync") from error
        self._synced()

    def _flush_families(self) -> None:
        try:
            for home in self._columns():
                home.rows.flush(True)
            if self._mark is not None:  # its row would keep the log files
                self._opened().flush(True)
        except Exception as error:
            raise self._error(error, "flush") from error
        self._note_manifest()

    def _note_manifest(self) -> None:
        with self._noting:
            note_manifest(self._path)

    def _compact(self, home: ColumnFamilyScanner, start: bytes, end: bytes) -> None:
        try:
            compact(self._opened(), home.rows, start, end)
        except Exception as error:
            raise self._error(error, "compact") from error

    def _make_checkpoint(self, directory: Path) -> None:
        try:
            directory.parent.mkdir(parents=True, exist_ok=True)
            sync_directory(directory.parent)  # If the disk hangs, wait here, without the loop.
            Checkpoint(self._opened()).create_checkpoint(str(directory))
        except Exception as error:
            raise self._error(error, "checkpoint") from error

    def _close_database(self) -> None:
        database = self._database
        families = list(self._families.values())
        self._families.clear()
        self._database = None
        if database is None:
            return
        try:
            self._blobs.stop(database)
            for home in families:
                home.close()
            database.close()
        except Exception as error:
            # It is closed all the same. What callers wait for was synced before, or never will be.
            logger.debug("store closed with an error", store=self._path.name, reason=str(error))

    # ------------------------------------------------------------ opening

    def _open(self, options: StoreOptions, memory: StoreMemory) -> None:
        check_files(self._path)
        if options.write_ahead_log:
            self._database, damaged_logs = self._open_with_log(options, memory)
            self._families = {name: self._family(b"", name) for name in options.families}
            self._mark = SyncWatermark(self._path, self._database, self._write_options)
            if not self._mark.lost_writes:
                for log in damaged_logs:
                    log.unlink()
        else:
            tuned = rocksdb_options(options, memory)
            self._database = Rdict(str(self._path), tuned, {DEFAULT_COLUMN: tuned})
            compact_by_age(self._database)
            self._families = {
                name: self._family(bytes((position,)), DEFAULT_COLUMN)
                for position, name in enumerate(options.families)
            }
            self._check_families(options)

    def _open_with_log(
        self, options: StoreOptions, memory: StoreMemory
    ) -> tuple[Rdict, list[Path]]:
        """Open a database that has a write-ahead log, and drop the log's end if it is damaged.

        Returns the database, and the saved links to the log files if their end was dropped.
        """

        def opened(recovery: WalRecoveryMode) -> Rdict:
            tuned = rocksdb_options(options, memory, recovery)
            columns = dict.fromkeys(options.families, tuned)
            return Rdict(str(self._path), options=tuned, column_families=columns)

        try:
            return opened(WalRecoveryMode.WHOLE), []
        except Exception as error:
            if not str(error).startswith("Corruption"):
                raise
            kept = keep_logs(self._path)
            database = opened(WalRecoveryMode.UP_TO_DAMAGE)
            logger.warning(
                "damaged end of a write-ahead log dropped, as after a power failure",
                store=self._path.name,
                reason=str(error),
            )
            return database, kept

    def _family(self, prefix: bytes, column: str) -> ColumnFamilyScanner:
        database = self._opened()
        return ColumnFamilyScanner(
            prefix, database.get_column_family_handle(column), database.get_column_family(column)
        )

    def _check_families(self, options: StoreOptions) -> None:
        database = self._opened()
        known = database.get(FAMILIES_KEY) or b""
        names = tuple(known.decode().split("\n")) if known else ()
        if names != options.families[: len(names)]:
            raise StoreError(
                f"store {self._path.name} holds families {names}, not {options.families}:"
                " append new families at the end"
            )
        if names != options.families:
            database.put(FAMILIES_KEY, "\n".join(options.families).encode(), self._write_options)

    # ------------------------------------------------------------ small parts

    def _check_open(self) -> None:
        if self._closing is not None:  # A thread may be dropping the handles.
            raise StoreError(f"{self._path.name}: the store is closed: reopen it")

    def _opened(self) -> Rdict:
        if self._database is None:
            raise StoreError("the store is closed: reopen it")
        return self._database

    def _columns(self) -> list[ColumnFamilyScanner]:
        """One scanner for each RocksDB column family, even if several families share it."""
        homes = list(self._families.values())
        return homes[:1] if homes and homes[0].prefix else homes

    def _error(self, error: Exception, doing: str) -> StoreError:
        if isinstance(error, StoreError):
            return error
        if self._database is None:
            return StoreError(f"{doing} store {self._path.name}: it is closed")
        return store_error(error, f"{doing} store {self._path.name}")

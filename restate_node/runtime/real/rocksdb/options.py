"""How the stores of one process are tuned, and the memory that they share.

A node opens one store for its log server, one for the metadata server and one per partition: two
dozen databases in a budget of about 100 MB for the whole process. Three choices make that possible.

    one block cache, one write-buffer manager   the sum over all stores is bounded
    small arena blocks                          a memtable takes memory in steps, 1 MiB by default
    two background threads                      RocksDB shares its pools between databases anyway

Measured: a store costs about 0.4 MB when it is open and idle.

What the two kinds of store need differs:

    with a write-ahead log     appended to and trimmed (logs). Nearly all rows lie in blob files,
                               which are written once, and deleted whole after trims. They are not
                               compressed: the fsync is the price
    without                    overwritten in place (partition state), and flushed in small pieces.
                               So the levels begin small. The newest sorted files are compressed
                               with LZ4, and all else with zstd

A partition's levels begin at 2 MiB, and each is four times the former: small flushes are merged
with small levels, but a scan reads more levels. zstd halves text that LZ4 leaves as it is, for CPU
time that is mostly in background threads. The log store flushes in writes of 512 KiB. That is
slower, but with 4 MiB the p99 of a sync is three times as high.

The write-ahead log is not recycled, although a sync of a reused file is faster. RocksDB takes
corruption in the middle of such a file for its end, and opens the store without an error. Reused
files also keep trimmed records on an idle node, and rule out the unlogged writes that keep large
batches off the loop.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum

from rocksdict import (
    BlockBasedIndexType,
    BlockBasedOptions,
    Cache,
    DBCompressionType,
    DBRecoveryMode,
    Options,
    Rdict,
    WriteBufferManager,
    WriteOptions,
)

from restate_node.runtime.ports import StoreOptions
from restate_node.runtime.real.host.open_files import open_files_max

ARENA_BLOCK_BYTES_MAX = 256 * 1024
ARENA_BLOCKS_PER_BUFFER = 64
WRITE_BUFFERS_MAX = 4
WAL_BUFFERS_MAX = 4
"""The size limit of the write-ahead log, in write buffers. A log file lives as long as its least
flushed family; above this, RocksDB flushes that family."""
OPEN_FILES_MAX = 1024
OPEN_FILES_PART = 128
"""A store keeps at most this part of the process's files open. To open a blob file again costs two
reads of the disk.
"""
LOG_FILES_BEFORE_COMPACTION = 12
MANIFEST_PREALLOCATION_BYTES = 64 * 1024
MANIFEST_BYTES_MAX = 4 * 1024 * 1024
"""Each flush extends the manifest. Above this, RocksDB begins a new one with the live files."""
INFO_LOG_FILES_MAX = 2
INFO_LOG_BYTES_MAX = 1024 * 1024
BLOB_BYTES_MIN = 1024
"""The shortest row that goes into a blob file. Shorter rows are often scanned, and a scan needs a
read of the disk for each blob."""
LOG_BLOB_BYTES_MIN = 128
"""The shortest row of a log that goes into a blob file. Its blobs lie in the order in which they
are read. Each takes 44 bytes more."""
BLOB_FILE_BYTES_MAX = 32 * 1024 * 1024
"""The size limit of a blob file. To free a part of a file, the rest is copied. That must fit on a
disk that counts as full."""
FILES_PER_COMPACTION = 25
"""The most files that one compaction reads: RocksDB's default."""
LOG_FILE_BYTES = 64 * 1024 * 1024
"""RocksDB's default for the size of a sorted file."""
FIRST_LEVEL_BYTES = 2 * 1024 * 1024
LEVEL_GROWTH = 4
FLUSHES_BEFORE_COMPACTION = 8
"""The number of flushes that start a compaction. Fewer do if together they are as large as the
first level."""
COMPACTED_WITHIN_S = 24 * 3600
DIRECT_WRITE_BYTES = 512 * 1024
"""An fsync is several disk requests in a row, and each waits behind a write of a running flush. So
this size determines the tail latency of appends. Smaller writes only make flushes slower.
"""
BLOOM_BITS_PER_KEY = 10
MEMTABLE_FILTER_SHARE = 1 / 512


class WalRecoveryMode(Enum):
    """How a write-ahead log is replayed."""

    WHOLE = "whole"
    """Replay the whole log, except a last record that is cut off. Corruption is an error."""
    UP_TO_DAMAGE = "up-to-damage"
    """Replay the log up to the first corruption, and drop the rest."""


@dataclass(frozen=True, slots=True)
class StoreMemory:
    """The block cache, write buffer limit and RocksDB options that a process's stores share."""

    block_cache_bytes_max: int = 8 * 1024 * 1024
    write_buffers_bytes_max: int = 64 * 1024 * 1024
    """The limit of all write buffers together. Above it stores flush early; they never wait for
    each other."""
    block_cache: Cache = field(init=False)
    write_buffers: WriteBufferManager = field(init=False)
    tuned: dict[tuple[StoreOptions, WalRecoveryMode], Options] = field(
        init=False,
        compare=False,
        default_factory=dict[tuple[StoreOptions, WalRecoveryMode], Options],
    )
    """The RocksDB options of each kind of store. Equal stores share them, and thus their
    statistics: each set of statistics needs memory for every CPU of the machine, and time in every
    scrape."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "block_cache", Cache(self.block_cache_bytes_max))
        object.__setattr__(
            self, "write_buffers", WriteBufferManager(self.write_buffers_bytes_max, False)
        )


def rocksdb_options(
    options: StoreOptions, memory: StoreMemory, recovery: WalRecoveryMode = WalRecoveryMode.WHOLE
) -> Options:
    """Build the RocksDB options that a database and all its column families use."""
    if (options, recovery) not in memory.tuned:
        memory.tuned[options, recovery] = _tuned(options, memory, recovery)
    return memory.tuned[options, recovery]


def _tuned(options: StoreOptions, memory: StoreMemory, recovery: WalRecoveryMode) -> Options:
    # Raw mode: bytes in, bytes out. The default pickles values, and pickle runs what it reads.
    tuned = Options(raw_mode=True)
    tuned.create_if_missing(True)
    tuned.create_missing_column_families(True)
    _bound_memory(tuned, options, memory)
    _bound_files(tuned, options)
    _be_quiet(tuned)
    tuned.enable_statistics()
    tuned.set_enable_blob_files(options.blob_files)
    tuned.set_blob_file_size(BLOB_FILE_BYTES_MAX)
    tuned.set_min_blob_size(LOG_BLOB_BYTES_MIN if options.write_ahead_log else BLOB_BYTES_MIN)
    if options.direct_io:
        tuned.set_use_direct_io_for_flush_and_compaction(True)
        tuned.set_writable_file_max_buffer_size(DIRECT_WRITE_BYTES)
    if options.write_ahead_log:
        # Logs are read in order. Unless the kernel reads ahead, each blob waits for the disk.
        tuned.set_advise_random_on_open(False)
        tuned.set_compression_type(DBCompressionType.none())
        _compact_seldom(tuned)
        tuned.set_wal_recovery_mode(
            DBRecoveryMode.tolerate_corrupted_tail_records()
            if recovery is WalRecoveryMode.WHOLE
            else DBRecoveryMode.point_in_time()
        )
    else:
        tuned.set_compression_per_level([DBCompressionType.lz4(), DBCompressionType.zstd()])
        tuned.set_blob_compression_type(DBCompressionType.zstd())
        _compact_in_small_levels(tuned)
        # Each new call looks for rows that do not exist. The filter saves a search of the memtable.
        tuned.set_memtable_whole_key_filtering(True)
        tuned.set_memtable_prefix_bloom_ratio(MEMTABLE_FILTER_SHARE)
    return tuned


def compact_by_age(database: Rdict) -> None:
    """Make RocksDB compact old files.

    The tombstone of a long row is short, so by size alone it might never reach the row's level.

    The binding can set this only on an open database. Despite its name, it deletes no live row.
    """
    with suppress(Exception):  # The next write reports a failing disk.
        database.set_options({"ttl": str(COMPACTED_WITHIN_S)})


def compaction_bytes_max(options: StoreOptions) -> int:
    """How much one step of a compaction may read while the disk has room."""
    file_bytes = LOG_FILE_BYTES if options.write_ahead_log else 2 * FIRST_LEVEL_BYTES
    return FILES_PER_COMPACTION * file_bytes


def write_options(*, logged: bool) -> WriteOptions:
    """Write options that never wait for the disk or a compaction: that would block the loop."""
    without_waiting = WriteOptions()
    without_waiting.sync = False
    without_waiting.no_slowdown = True
    # An attribute, whatever the type stub says: calling it raises.
    setattr(without_waiting, "disable_wal", not logged)  # noqa: B010
    return without_waiting


def _bound_memory(tuned: Options, options: StoreOptions, memory: StoreMemory) -> None:
    buffer_bytes = options.write_buffer_bytes
    tuned.set_write_buffer_size(buffer_bytes)
    tuned.set_arena_block_size(min(buffer_bytes // ARENA_BLOCKS_PER_BUFFER, ARENA_BLOCK_BYTES_MAX))
    tuned.set_max_write_buffer_number(WRITE_BUFFERS_MAX)
    tuned.set_write_buffer_manager(memory.write_buffers)
    tables = BlockBasedOptions()
    tables.set_block_cache(memory.block_cache)
    # Index and filter blocks count against the cache; outside of it they would grow with the data,
    # unseen.
    tables.set_cache_index_and_filter_blocks(True)
    tables.set_pin_l0_filter_and_index_blocks_in_cache(True)
    tables.set_bloom_filter(BLOOM_BITS_PER_KEY, False)
    # Both are stored in small blocks. The whole filter of a large table does not fit into a shard
    # of the cache, so each lookup would read it from the file again.
    tables.set_index_type(BlockBasedIndexType.two_level_index_search())
    tables.set_partition_filters(True)
    tuned.set_block_based_table_factory(tables)


def _bound_files(tuned: Options, options: StoreOptions) -> None:
    tuned.set_max_total_wal_size(WAL_BUFFERS_MAX * options.write_buffer_bytes)
    tuned.set_max_open_files(min(OPEN_FILES_MAX, open_files_max() // OPEN_FILES_PART))
    tuned.set_table_cache_num_shard_bits(0)  # In 64 shards, any third file could displace another.
    tuned.set_max_file_opening_threads(1)  # By default, each opening starts 15 threads.
    tuned.set_max_background_jobs(2)
    tuned.set_max_subcompactions(1)
    # Preallocation of 4 MiB per manifest would be 100 MiB of disk for two dozen empty stores.
    tuned.set_manifest_preallocation_size(MANIFEST_PREALLOCATION_BYTES)
    tuned.set_max_manifest_file_size(MANIFEST_BYTES_MAX)
    tuned.set_level_compaction_dynamic_level_bytes(True)
    # Written back little by little, so that no fsync of ours waits behind a whole table.
    tuned.set_bytes_per_sync(1024 * 1024)


def _compact_seldom(tuned: Options) -> None:
    """Tune a log's store for few compactions: most appended rows are trimmed before sorting pays.

    Early merges would write everything twice, on the disk that appends are waiting for.
    """
    tuned.set_level_zero_file_num_compaction_trigger(LOG_FILES_BEFORE_COMPACTION)
    tuned.set_level_zero_slowdown_writes_trigger(LOG_FILES_BEFORE_COMPACTION * 3)
    tuned.set_level_zero_stop_writes_trigger(LOG_FILES_BEFORE_COMPACTION * 4)


def _compact_in_small_levels(tuned: Options) -> None:
    """Tune a partition's store for small levels.

    Keys are random, so each few flushes are merged with the whole first level. By default that has
    up to 256 MiB, a thousand times the size of a usual flush.

    Universal compaction writes a third less. But it needs room for a second copy of a store, and
    keeps deleted rows for longer.
    """
    tuned.set_level_zero_file_num_compaction_trigger(FLUSHES_BEFORE_COMPACTION)
    tuned.set_max_bytes_for_level_base(FIRST_LEVEL_BYTES)
    tuned.set_max_bytes_for_level_multiplier(LEVEL_GROWTH)
    tuned.set_target_file_size_base(2 * FIRST_LEVEL_BYTES)
    tuned.set_target_file_size_multiplier(2)


def _be_quiet(tuned: Options) -> None:
    # The binding has no setter for the level of RocksDB's info log: bound its size instead.
    tuned.set_keep_log_file_num(INFO_LOG_FILES_MAX)
    tuned.set_max_log_file_size(INFO_LOG_BYTES_MAX)
    # A scrape reads the statistics. Periodic dumps would wake the process for nothing.
    tuned.set_stats_dump_period_sec(0)
    tuned.set_stats_persist_period_sec(0)

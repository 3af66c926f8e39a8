"""The database of a log server: one for all loglets, so that one fsync serves them all.

    family "data"      loglet u64 | first offset u32        ->  tail u32 | count u32
                                                                | sum u64 | body
    family "metadata"  "l" loglet u64                       ->  PersistedLoglet (msgpack)
                       "e" log u32                          ->  segment u32
                       "storage-marker"                     ->  node and cluster (JSON)

Keys are big-endian, so the runs of a loglet lie together in the order of their offsets. Each stored
batch is one run under one key, whatever its number of records. A run also contains the global tail
that was known at that time. So after a restart, the last run gives a lower bound of the global tail
without an extra write. A row "e" says that the loglets of a log up to that segment have ended: it
replaces the seals of a server that lost its data. The sum covers key and value: a corrupted row is
reported as an error and to `corruption`, and never read as records.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable, Iterator, Mapping
from typing import ClassVar, Final, TypeAlias

import msgspec
import xxhash

from restate_node.protocol.log.loglet_runs import OffsetRange
from restate_node.protocol.log.loglet_store import LogletState, PersistedLoglet
from restate_node.roles.log_server.corruption import CorruptionTracker
from restate_node.runtime.ports import (
    Clock,
    Disk,
    KeyValueStore,
    StoreCorrupted,
    StoreError,
    StoreOptions,
)
from restate_node.runtime.scrubbing import scrub
from restate_node.types.ids import (
    LogId,
    LogletId,
    SegmentIndex,
    loglet_id,
    loglet_log,
    loglet_segment,
)
from restate_node.types.log.offsets import OFFSET_MAX, OLDEST_OFFSET, LogletOffset
from restate_node.types.log.storage_marker import RESTORE_ADVICE
from restate_node.types.messages.log import Store, StoredRun
from restate_node.types.texts.decoding import UNDECODABLE

DATA: Final = "data"
METADATA: Final = "metadata"
DIRECTORY: Final = "log-store"
COMPLETE_COPY: Final = f"{DIRECTORY}-complete"
"""The directory of a finished copy that is about to replace the store (`rewrite`)."""
WRITE_BUFFER_BYTES: Final = 32 * 1024 * 1024
STORE_OPTIONS: Final = StoreOptions(
    (DATA, METADATA), write_buffer_bytes=WRITE_BUFFER_BYTES, blob_files=True, direct_io=True
)
SCAN_ROWS_MAX: Final = 512
ENDED_LOGS_MAX: Final = 1_000_000
REPLACE_ADVICE: Final = (
    f"if other log servers have the records, move the directory {DIRECTORY} away, and start the "
    f"node: it then says how to repair it; otherwise {RESTORE_ADVICE}"
)

_DATA_KEY = struct.Struct(">QI")
_VALUE_HEAD = struct.Struct("<II")
_CHECKSUM = struct.Struct("<Q")
_BODY_FROM = _VALUE_HEAD.size + _CHECKSUM.size
_MARKER_KEY = b"storage-marker"
_ENDED = struct.Struct(">cI")
_INDEX = struct.Struct("<I")
_persisted = msgspec.msgpack.Decoder(PersistedLoglet)
_encode = msgspec.msgpack.Encoder().encode


DecodedRun: TypeAlias = tuple[LogletOffset, StoredRun]
"""A run, and the global tail that was known when it was stored."""
DecodeRun: TypeAlias = Callable[[bytes, bytes], DecodedRun | None]
Rows: TypeAlias = list[tuple[bytes, bytes]]


class CorruptStore(Exception):
    """A stored value is corrupted. The log server must not answer from it."""


class Put(msgspec.Struct, frozen=True):
    """One row to write. It stays in memory until it is durable.

    `body` is separate from `head`, so that the row shares the records' bytes instead of copying
    them.
    """

    family: str
    key: bytes
    head: bytes
    body: bytes = b""

    @property
    def value(self) -> bytes:
        """The row's value: head and body, joined anew at each call."""
        return self.head + self.body

    @property
    def size_bytes(self) -> int:
        """The size of the value."""
        return len(self.head) + len(self.body)


class DeleteRange(msgspec.Struct, frozen=True):
    """Rows `[start, end)` to delete."""

    family: str
    start: bytes
    end: bytes
    size_bytes: ClassVar[int] = 0


Change: TypeAlias = Put | DeleteRange


def run_key(loglet: LogletId, first_offset: int) -> bytes:
    """The key of the row that stores a run of records."""
    return _DATA_KEY.pack(loglet, first_offset)


def position_of(key: bytes) -> tuple[LogletId, LogletOffset]:
    """Decode the loglet and the first offset from the key of a row of records."""
    return LogletId(int.from_bytes(key[:8])), LogletOffset(int.from_bytes(key[8:12]))


def tail_of_row(key: bytes, value: bytes) -> int | None:
    """The offset after the last record in a row. None if the row is corrupted."""
    try:
        return position_of(key)[1] + _decode_run(key, value)[1].count
    except CorruptStore:
        return None


def run_row(loglet: LogletId, run: StoredRun | Store, known_global_tail: LogletOffset) -> Put:
    """Encode a run of records as a row, with its checksum."""
    key = _DATA_KEY.pack(loglet, run.first_offset)
    head = _VALUE_HEAD.pack(known_global_tail, run.count)
    return Put(DATA, key, head + _CHECKSUM.pack(_checksum(key, head, run.body)), run.body)


def persisted_row(loglet: LogletId, persisted: PersistedLoglet) -> Put:
    """The row with the durable state of a loglet besides its records."""
    return Put(METADATA, _loglet_key(loglet), _encode(persisted))


class LogStore:
    """Typed access to the database. Only `writer.Writer` writes records."""

    def __init__(self, store: KeyValueStore) -> None:
        self.store = store
        self.corruption = CorruptionTracker()
        self.writing_directly = asyncio.Lock()
        """Held for writes that do not go through the writer."""
        rows = store.scan(METADATA, b"e", b"f", rows_max=ENDED_LOGS_MAX, bytes_max=1 << 30)
        self._ended: dict[LogId, SegmentIndex] = {
            _ENDED.unpack(key)[1]: _INDEX.unpack(value)[0] for key, value in rows
        }

    @staticmethod
    def open(disk: Disk) -> LogStore:
        """Open or create the database. Raises StoreError."""
        if disk.exists(COMPLETE_COPY) and not disk.exists(DIRECTORY):
            # A crash has interrupted the replacement, and this copy has the only usable records.
            disk.rename(COMPLETE_COPY, DIRECTORY)
        disk.remove_tree(COMPLETE_COPY)
        try:
            return LogStore(disk.open_store(DIRECTORY, STORE_OPTIONS))
        except StoreCorrupted as error:
            raise StoreError(f"{error}: {REPLACE_ADVICE}") from error

    def load(self, loglet: LogletId) -> LogletState:
        """The stored state of a loglet, or a new one if there is none."""
        state = self._load(loglet)
        if self.has_ended(loglet):
            # A repaired server has lost its seals, and would accept a former sequencer's stores.
            state.ended()
        return state

    def has_ended(self, loglet: LogletId) -> bool:
        """Whether a repair has marked the loglet as ended, so that it accepts no more records."""
        return loglet_segment(loglet) <= self._ended.get(loglet_log(loglet), -1)

    async def write_ends(self, through: Mapping[LogId, SegmentIndex]) -> None:
        """Durably mark each log's loglets as ended, up to its segment in `through`.

        Raises StoreError.
        """
        # Only saves a sync: each round of a repair calls this again.
        if all(self._ended.get(log) == segment for log, segment in through.items()):
            return
        await self._write_metadata(
            {_ENDED.pack(b"e", log): _INDEX.pack(segment) for log, segment in through.items()}
        )
        # Only after the sync, or a retry would take a failed write for done.
        self._ended.update(through)

    def _load(self, loglet: LogletId) -> LogletState:
        persisted = self._persisted(loglet)
        last = self._last_run_before(loglet, LogletOffset(OFFSET_MAX + 1))
        if last is None:
            return LogletState(loglet, persisted)
        known_tail, run = last
        state = LogletState(loglet, persisted, LogletOffset(run.first_offset + run.count))
        state.release(known_tail)
        return state

    def runs(self, loglet: LogletId, window: OffsetRange) -> Iterator[StoredRun]:
        """Yield the stored runs of records that overlap the window, in ascending order.

        It reads page by page, so the caller may stop early. Raises CorruptStore for a corrupted
        run. A corrupted run that begins before the window is skipped, because it may lie outside of
        it.
        """
        return self._runs(loglet, window, self._run)

    def sound_runs(self, loglet: LogletId, window: OffsetRange) -> Iterator[StoredRun]:
        """Like `runs`, but skip corrupted runs of records instead of raising."""
        return self._runs(loglet, window, self.sound_run)

    def _runs(
        self, loglet: LogletId, window: OffsetRange, decode: DecodeRun
    ) -> Iterator[StoredRun]:
        start = _DATA_KEY.pack(loglet, window.first)
        end = _DATA_KEY.pack(loglet, window.tail)
        rows = self._scan(start, end, SCAN_ROWS_MAX)
        if not rows or rows[0][0] != start or decode == self.sound_run:
            before = self._last_row_before(loglet, window.first)
            decoded = None if before is None else self.sound_run(*before)
            if decoded is not None and decoded[1].first_offset + decoded[1].count > window.first:
                yield decoded[1]
        while True:
            tail = window.first
            for key, value in rows:
                decoded = decode(key, value)
                if decoded is not None:
                    run = decoded[1]
                    tail = LogletOffset(run.first_offset + run.count)
                    yield run
            if not rows or tail >= window.tail:
                return
            start = rows[-1][0] + b"\x00"
            rows = self._scan(start, end, SCAN_ROWS_MAX)

    def rows_below(self, loglet: LogletId, trim_point: LogletOffset) -> DeleteRange:
        """The range of rows to delete for a trim: those with no record above the trim point."""
        tail = LogletOffset(trim_point + 1)
        if not self._begins_run(loglet, tail):  # most do, and then no run has to be read
            keep = self._last_run_before(loglet, tail)
            if keep is not None and keep[1].first_offset + keep[1].count > tail:
                # This run also has records above the trim point, which would be lost with it.
                tail = keep[1].first_offset
        start, end = _DATA_KEY.pack(loglet, OLDEST_OFFSET), _DATA_KEY.pack(loglet, tail)
        return DeleteRange(DATA, start, end)

    def rows_before(self, log: LogId, segment: SegmentIndex) -> DeleteRange | None:
        """The range of rows of the log's segments before `segment`. None if there are no rows.

        Raises StoreError.
        """
        start = _DATA_KEY.pack(loglet_id(log, SegmentIndex(0)), 0)
        end = _DATA_KEY.pack(loglet_id(log, segment), 0)
        has_rows = start < end and self._scan(start, end, 1, keys_only=True)
        return DeleteRange(DATA, start, end) if has_rows else None

    def marker(self) -> bytes | None:
        """The storage marker. None in a new database."""
        return self._get(METADATA, _MARKER_KEY)

    async def write_marker(self, marker: bytes) -> None:
        """Write the storage marker durably. Raises StoreError."""
        await self._write_metadata({_MARKER_KEY: marker})

    async def forget_marker(self) -> None:
        """Remove the storage marker durably, because the store is incomplete. Raises StoreError."""
        await self._write_metadata({_MARKER_KEY: None})

    # ------------------------------------------------------------ for repairs

    async def scrub(self, clock: Clock) -> None:
        """Read all rows slowly, and report the corrupted ones. Raises StoreError."""
        try:
            # Otherwise a damaged seal or trim point would be found only when a request needs it.
            await scrub(self.store, METADATA, clock)
            await scrub(self.store, DATA, clock, self.sound_run)
        except StoreCorrupted as error:
            self.corruption.note_files(error)
            raise

    def sound_run(self, key: bytes, value: bytes) -> DecodedRun | None:
        """Decode a row. None if it is corrupted."""
        try:
            return self._run(key, value)
        except CorruptStore:
            return None

    def is_damaged(self, key: bytes) -> bool:
        """Whether the row exists and is corrupted."""
        value = self._get(DATA, key)
        return value is not None and self.sound_run(key, value) is None

    def next_run(self, key: bytes) -> LogletOffset | None:
        """The first offset of the loglet's next row after `key`. None if there is no such row."""
        end = run_key(position_of(key)[0], OFFSET_MAX + 1)
        rows = self._scan(key + b"\x00", end, 1, keys_only=True)
        return position_of(rows[0][0])[1] if rows else None

    def trim_point(self, loglet: LogletId) -> LogletOffset:
        """The stored trim point. Unlike `load`, this reads no run."""
        return (self._persisted(loglet) or PersistedLoglet()).trim_point

    def metadata_pages(self) -> Iterator[tuple[Rows, dict[LogletId, LogletOffset]]]:
        """Yield pages of the metadata rows, each with the trim points of the page's loglets.

        Every loglet that has records has a metadata row.
        """
        start = b""
        while rows := self.store.scan(METADATA, start, b"\xff", rows_max=SCAN_ROWS_MAX):
            loglets = [LogletId(int.from_bytes(key[1:])) for key, _ in rows if key[:1] == b"l"]
            yield rows, {loglet: self.trim_point(loglet) for loglet in loglets}
            start = rows[-1][0] + b"\x00"

    # ------------------------------------------------------------ inside

    async def _write_metadata(self, rows: Mapping[bytes, bytes | None]) -> None:
        # `rewrite` holds this lock while it copies the store, and the copy would miss these rows.
        async with self.writing_directly:
            batch = self.store.batch()
            for key, value in rows.items():
                if value is None:
                    batch.delete(METADATA, key)
                else:
                    batch.put(METADATA, key, value)
            self.store.write(batch)
            await self.store.sync()

    def _persisted(self, loglet: LogletId) -> PersistedLoglet | None:
        raw = self._get(METADATA, _loglet_key(loglet))
        try:
            return None if raw is None else _decode_persisted(raw)
        except CorruptStore as error:
            self.corruption.note_files(error)
            raise

    def _run(self, key: bytes, value: bytes) -> DecodedRun:
        try:
            return _decode_run(key, value)
        except CorruptStore as error:
            self.corruption.note_row(key, error)
            raise

    def _get(self, family: str, key: bytes) -> bytes | None:
        try:
            return self.store.get(family, key)
        except StoreCorrupted as error:
            self.corruption.note_files(error)
            raise

    def _scan(
        self,
        start: bytes,
        end: bytes,
        rows_max: int,
        *,
        reverse: bool = False,
        keys_only: bool = False,
    ) -> Rows:
        try:
            return self.store.scan(
                DATA, start, end, rows_max=rows_max, reverse=reverse, keys_only=keys_only
            )
        except StoreCorrupted as error:
            self.corruption.note_files(error)
            raise

    def _begins_run(self, loglet: LogletId, offset: LogletOffset) -> bool:
        start = _DATA_KEY.pack(loglet, offset)
        return bool(self._scan(start, start + b"\x00", 1, keys_only=True))

    def _last_run_before(self, loglet: LogletId, tail: LogletOffset) -> DecodedRun | None:
        row = self._last_row_before(loglet, tail)
        return None if row is None else self._run(*row)

    def _last_row_before(self, loglet: LogletId, tail: LogletOffset) -> tuple[bytes, bytes] | None:
        start, end = _DATA_KEY.pack(loglet, 0), _DATA_KEY.pack(loglet, tail)
        rows = self._scan(start, end, 1, reverse=True)
        return rows[0] if rows else None


def _loglet_key(loglet: LogletId) -> bytes:
    return b"l" + loglet.to_bytes(8, "big")


def _decode_run(key: bytes, value: bytes) -> DecodedRun:
    if len(key) != _DATA_KEY.size or len(value) < _BODY_FROM:
        raise CorruptStore(f"the log store holds a malformed row {key.hex()}")
    _, first = _DATA_KEY.unpack(key)
    known_tail, count = _VALUE_HEAD.unpack_from(value)
    run = StoredRun(LogletOffset(first), count, value[_BODY_FROM:])
    expected = _CHECKSUM.unpack_from(value, _VALUE_HEAD.size)[0]
    if _checksum(key, value[: _VALUE_HEAD.size], run.body) != expected:
        raise CorruptStore(f"the log store holds a damaged row {key.hex()}")
    return LogletOffset(known_tail), run


def _checksum(key: bytes, head: bytes, body: bytes) -> int:
    """Compute the checksum of a row's body.

    Key and head go into the seed, so the checksum covers them without a copy of the body.
    """
    return xxhash.xxh3_64_intdigest(body, seed=xxhash.xxh3_64_intdigest(key + head))


def _decode_persisted(raw: bytes) -> PersistedLoglet:
    try:
        return _persisted.decode(raw)
    except UNDECODABLE as error:
        raise CorruptStore(f"the log store holds a malformed loglet: {error}") from None

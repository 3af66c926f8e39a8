"""A key-value store in memory that forgets what was not synced.

    write -> visible now, one entry in `pending`, with what it replaced
    sync  -> later, the entries that were pending at its start are durable (`flush` without a log)
    crash -> the log keeps a prefix of `pending`, whole batches only; the rest is undone

A prefix may survive, because the kernel may have written a part of the log already. Only whole
batches survive, because the log's records have checksums: the replay ends at the first corrupted
record. A store without a log loses everything since its last flush.

    corruption -> also synced batches are undone, the newest first; the next handle reports it

After a failed sync the handle accepts no more writes. The kernel drops dirty pages when fsync
fails, and a second fsync succeeds without them. So a retry would acknowledge lost data. Only a
restart shows what the disk has. After a write without space, only `reopen` makes the handle usable
again.

`StoreImage` is the content on the volume, and `SimStore` is the handle of one process.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextvars import Context
from functools import partial

from restate_node.runtime.ports import StoreCorrupted, StoreError, StoreFull, WriteBatch
from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.sorted_map import Row, SortedMap
from restate_node.runtime.simulated.store_image import SimBatch, StoreImage
from restate_node.runtime.simulated.volume import SimVolume


class GroupCommit:
    """One fsync at a time. Callers that come while it runs share the next one."""

    def __init__(
        self, volume: SimVolume, syncs: int, begin: Callable[[], int], end: Finish
    ) -> None:
        """Create a group commit whose rounds each take as long as `syncs` syncs of the volume."""
        self._volume = volume
        self._syncs = syncs
        self._begin = begin
        self._end = end
        self._waiting: list[asyncio.Future[None]] = []
        self._running = False
        # The fsync belongs to the kernel: it goes on while the process is paused.
        self._world = Context()

    async def wait(self) -> None:
        """Return when an fsync that started at or after this call is done; raises its error."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[None] = loop.create_future()
        self._waiting.append(future)
        if not self._running:
            self._start(loop)
        # A future per caller: cancelling one caller must not take the fsync from the others.
        await future

    def _start(self, loop: asyncio.AbstractEventLoop) -> None:
        self._running = True
        served, self._waiting = self._waiting, []
        covered = self._begin()
        seconds = self._volume.sync_seconds() * self._syncs
        loop.call_later(seconds, self._done, loop, covered, served, context=self._world)

    def _done(
        self, loop: asyncio.AbstractEventLoop, covered: int, served: list[asyncio.Future[None]]
    ) -> None:
        late = self._volume.stalled_until - loop.time()
        if late > 0:  # A stall began while the fsync was under way.
            loop.call_later(late, self._done, loop, covered, served, context=self._world)
            return
        settle(served, self._end(covered))
        self._running = False
        if self._waiting:
            self._start(loop)


def settle(futures: list[asyncio.Future[None]], error: StoreError | None) -> None:
    """Complete all pending futures, with `error` if there is one."""
    for future in futures:
        if future.done():
            continue
        if error is None:
            future.set_result(None)
        else:
            future.set_exception(type(error)(*error.args))


Finish = Callable[[int], StoreError | None]


class SimStore:
    """The KeyValueStore port: one simulated process's handle on a `StoreImage`."""

    def __init__(self, volume: SimVolume, owner: Incarnation, path: str, image: StoreImage) -> None:
        self._volume = volume
        self._owner = owner
        self._path = path
        self._image = image
        self._openings = 0
        self._open()

    def _open(self) -> None:
        self._openings += 1
        self._closed = False
        self._failure: StoreError | None = None
        self.lost_writes = self._image.lost_writes
        volume, opening = self._volume, self._openings
        self._sync = GroupCommit(volume, 1, self._written, partial(self._synced, opening))
        self._flush = GroupCommit(volume, 10, self._written, partial(self._flushed, opening))

    # ------------------------------------------------------------ reading

    @property
    def size_bytes(self) -> int:
        return 0 if self._closed else self._image.size_bytes

    def get(self, family: str, key: bytes) -> bytes | None:
        self._check_open()
        self._check_block(family, key)
        return self._rows(family).get(key)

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
    ) -> list[Row]:
        self._check_open()
        assert rows_max > 0, "rows_max bounds a scan; it must be positive"
        rows = self._rows(family)
        found: list[Row] = []
        size = 0
        for key, value in rows.rows(start, end, rows_max, reverse=reverse):
            self._check_block(family, key)
            row = (key, b"" if keys_only else value)
            size += len(key) + len(row[1])
            if found and size > bytes_max:
                break
            found.append(row)
        return found

    def estimate_rows(self, family: str) -> int:
        self._check_open()
        return len(self._rows(family))

    async def prefetch(self, family: str, keys: Sequence[bytes]) -> bool:
        """Simulate a prefetch, which waits only while the disk is slow."""
        self._check_open()
        if (seconds := self._volume.slow_seconds) > 0:
            await asyncio.sleep(seconds)
        return seconds > 0

    async def drop_cache(self) -> None:
        self._check_open()

    def _check_block(self, family: str, key: bytes) -> None:
        if self._image.bad_blocks and (family, key) in self._image.bad_blocks:
            raise StoreCorrupted(f"{self._path}: block checksum mismatch")

    def _rows(self, family: str) -> SortedMap:
        if self._image.is_damaged:
            raise StoreCorrupted(f"{self._path}: block checksum mismatch")
        rows = self._image.families.get(family)
        assert rows is not None, f"{self._path} has no family {family}: name it in StoreOptions"
        return rows

    # ------------------------------------------------------------ writing

    def batch(self) -> WriteBatch:
        return SimBatch()

    def write(self, batch: WriteBatch) -> None:
        assert isinstance(batch, SimBatch), "write batches that this store made"
        assert not batch.written, "a batch is written once: make a new one"
        self._check_writable()
        for change in batch.changes:
            self._rows(change.family)
        self._volume.check_busy(self._path, is_logged=self._image.write_ahead_log)
        try:
            self._volume.check_space(self._path, batch.size_bytes)
        except StoreFull as full:
            self._failure = full
            raise
        batch.written = True
        broken = self._volume.write_breaks()
        if not broken or self._volume.coin():
            self._image.apply(batch.changes)
        if broken:
            raise self._fail("write")

    async def sync(self) -> None:
        self._check_writable()
        await self._sync.wait()

    async def flush(self) -> None:
        self._check_writable()
        await self._flush.wait()

    async def compact(self, kept_share: float = 0.0) -> None:
        self._check_writable()
        await asyncio.sleep(self._volume.sync_seconds() * 10)

    async def compact_range(self, family: str, start: bytes, end: bytes) -> None:
        assert start < end, (family, start, end)
        await self.compact()

    async def checkpoint(self, path: str) -> None:
        await self.flush()
        self._check_writable()
        self._volume.add_checkpoint(path, self._image)

    async def close(self) -> None:
        if self._closed:
            return
        self._check_alive()
        try:
            if self._image.write_ahead_log and self._failure is None:
                await self._sync.wait()
        finally:
            self._release()

    async def reopen(self) -> None:
        await self.close()
        self._check_alive()
        self._volume.check_space(self._path, 1)
        self._image = self._volume.stores[self._path]  # the directory may have been replaced
        self._image.owner = self._owner
        self._open()

    def _release(self) -> None:
        """Release the image. As after a crash, pending batches may be lost."""
        if not self._closed and self._owner.alive:
            self._closed = True
            self._volume.released(self._path, self._image)

    # ------------------------------------------------------------ durability

    def _written(self) -> int:
        return self._image.written

    def _synced(self, opening: int, written: int) -> StoreError | None:
        error = self._barrier_error("sync", opening)
        if error is None and self._image.write_ahead_log:
            self._harden("sync", written)
            self._image.lost_writes = False
        return error

    def _flushed(self, opening: int, written: int) -> StoreError | None:
        error = self._barrier_error("flush", opening)
        if error is None:
            self._harden("flush", written)
        return error

    def _harden(self, what: str, written: int) -> None:
        count = self._image.harden(written)
        self._volume.trace(f"{what} {self._path}: {count} batches")

    def _barrier_error(self, what: str, opening: int) -> StoreError | None:
        if self._closed or opening != self._openings or not self._owner.alive:
            return StoreError(f"{self._path}: closed during {what}")
        if isinstance(self._failure, StoreFull):
            return self._failure
        if self._failure is not None or self._volume.sync_breaks():
            return self._fail(what)
        return None

    def _fail(self, what: str) -> StoreError:
        text = f"{self._path}: {what} failed; stop acknowledging and restart"
        self._failure = StoreError(text)
        self._volume.trace(f"{what} {self._path} failed")
        return self._failure

    # ------------------------------------------------------------ checks

    def _check_alive(self) -> None:
        if not self._owner.alive:
            raise StoreError(f"{self._path}: {self._owner} is dead")

    def _check_open(self) -> None:
        self._check_alive()
        if self._closed:
            raise StoreError(f"{self._path}: closed; open it again")

    def _check_writable(self) -> None:
        self._check_open()
        if self._failure is not None:
            raise type(self._failure)(f"{self._path}: failed before: {self._failure}")

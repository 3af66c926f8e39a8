"""Group commit: all that loglets stage during one fsync is one write, and the next fsync covers it.

A write has a fixed cost, so small rows wait for the next fsync. Many bytes are written earlier,
while the disk works, so that no write holds the loop for long.

If the disk fails, the writer accepts no more records until a restart (fail-safe). After a failed
fsync the content of the disk is unknown, and a later fsync that succeeds proves nothing about the
pages that the kernel dropped. If the store is only busy, the writer retries.

If the disk is full, the writer waits. It keeps rows that are not synced in memory, and their
callers get no answer yet. When there is space, it opens the store again. The store then holds all
synced rows, and perhaps the first of the others. So the writer writes the others again, in the same
order: rows are only put and deleted by key, so the result is the same.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

import msgspec
import structlog

from restate_node.roles.log_server.log_store import Change, Put
from restate_node.runtime.full_disk import FULL_PAUSE_S
from restate_node.runtime.ports import KeyValueStore, StoreBusy, StoreError, StoreFull, WriteBatch
from restate_node.runtime.waiters import Waiters

logger = structlog.get_logger(__name__)

STAGED_BYTES_MAX: Final = 64 * 1024 * 1024
"""The limit for rows that are not durable yet. Above it, the log server asks callers to retry."""
GATHERED_BYTES_MAX: Final = 64 * 1024
"""Above this, staged rows are written without waiting for the next fsync."""
BUSY_PAUSE_S: Final = 0.005

OnDurable = Callable[[bool], None]
"""Called exactly once: with True when the rows are durable, with False if the disk failed."""


class Staged(msgspec.Struct, frozen=True):
    """The rows of one caller, and the memory that they use until they are durable."""

    rows: Sequence[Change]
    size_bytes: int
    on_durable: OnDurable


class Writer:
    """The only writer of records to a log store."""

    def __init__(self, store: KeyValueStore, on_failure: Callable[[StoreError], None]) -> None:
        self._store = store
        self._on_failure = on_failure
        self._loop = asyncio.get_running_loop()
        self._staged: list[Staged] = []
        self._written: list[Staged] = []
        self._work = Waiters()
        self._failed = False
        self._gathered_bytes = 0
        self._bytes = 0
        self.awaits_space = False
        """Whether the disk is full. While the store is opened again, it cannot be read either."""

    @property
    def is_full(self) -> bool:
        """Whether callers should retry later."""
        return self._bytes >= STAGED_BYTES_MAX or self.awaits_space

    def stage(self, rows: Sequence[Change], on_durable: OnDurable) -> None:
        """Write rows and sync them. Callbacks are called in the order of staging."""
        if self._failed:
            self._loop.call_soon(on_durable, False)
            return
        size_bytes = sum([row.size_bytes for row in rows if isinstance(row, Put)])
        self._staged.append(Staged(rows, size_bytes, on_durable))
        self._bytes += size_bytes
        self._gathered_bytes += size_bytes
        self._work.wake()
        if self._gathered_bytes > GATHERED_BYTES_MAX:
            self._gathered_bytes = 0
            self._loop.call_soon(self.settle)

    def stop(self) -> None:
        """Stop writing, because the store will be closed. Reject staged rows."""
        self._failed = True
        self._deny(self._staged)
        self._staged = []

    def settle(self) -> bool:
        """Write the staged rows, so that reads of the store include them. False if the store is
        busy.
        """
        if self._staged and not self.awaits_space:
            self._write()
        return not self._staged and not self.awaits_space

    async def run(self) -> None:
        """Write and sync in rounds. Cancellation abandons the callbacks: their stores are then
        neither acknowledged nor rejected.
        """
        while True:
            self.settle()
            if self.awaits_space:
                await self._reopen()
            elif self._written:
                await self._sync()
            elif self._staged:
                await asyncio.sleep(BUSY_PAUSE_S)
            else:
                await self._work.wait()

    async def _sync(self) -> None:
        syncing, self._written = self._written, []
        try:
            await self._store.sync()
        except StoreFull as error:
            self._written = syncing + self._written
            self._await_space(error)
            return
        except StoreError as error:
            self._fail(error, syncing)
            return
        for staged in syncing:
            self._bytes -= staged.size_bytes
            staged.on_durable(True)

    def _await_space(self, error: StoreFull) -> None:
        if not self.awaits_space:
            logger.warning("log server waiting for disk space", reason=str(error))
        self.awaits_space = True

    async def _reopen(self) -> None:
        """Wait until all unsynced rows are written again, or the store fails permanently."""
        while self.awaits_space:
            await asyncio.sleep(FULL_PAUSE_S)
            try:
                await self._store.reopen()
                if self._store.lost_writes:
                    raise StoreError("the disk has lost records that were stored durably")
                # Nothing is awaited before these rows are written, so no read can miss them.
                rest = self._written + self._staged
                self._store.write(self._batch(rest))
            except (StoreFull, StoreBusy):
                continue
            except StoreError as error:
                self.awaits_space = False
                self._fail(error, [])
                return
            self._written, self._staged = rest, []
            self.awaits_space = False
            logger.info("log server has disk space again")

    def _write(self) -> None:
        """Write all staged rows in one batch. They stay staged while the store is busy or full."""
        staged, self._staged = self._staged, []
        try:
            self._store.write(self._batch(staged))
        except StoreBusy:
            self._staged = staged
            return
        except StoreFull as error:
            self._staged = staged
            self._await_space(error)
            return
        except StoreError as error:
            self._fail(error, staged)
            return
        self._written += staged
        self._gathered_bytes = 0

    def _batch(self, staged: Sequence[Staged]) -> WriteBatch:
        batch = self._store.batch()
        for one in staged:
            for row in one.rows:
                if isinstance(row, Put):
                    batch.put(row.family, row.key, row.value)
                else:
                    batch.delete_range(row.family, row.start, row.end)
        return batch

    def _fail(self, error: StoreError, waiting: list[Staged]) -> None:
        self._failed = True
        logger.error("log store failed; no more stores are accepted", reason=str(error))
        self._on_failure(error)
        waiting = waiting + self._written + self._staged
        self._written, self._staged = [], []
        self._deny(waiting)

    def _deny(self, waiting: list[Staged]) -> None:
        for staged in waiting:
            staged.on_durable(False)

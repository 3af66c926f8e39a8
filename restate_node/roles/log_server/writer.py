"""Group commit: all that loglets stage in one turn is one write; one fsync covers every write that
came before it.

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

import structlog

from restate_node.roles.log_server.log_store import Change, Put
from restate_node.runtime.full_disk import FULL_PAUSE_S
from restate_node.runtime.ports import KeyValueStore, StoreBusy, StoreError, StoreFull, WriteBatch

logger = structlog.get_logger(__name__)

STAGED_BYTES_MAX: Final = 64 * 1024 * 1024
"""The limit for rows that are not durable yet. Above it, the log server asks callers to retry."""
BUSY_PAUSE_S: Final = 0.005

OnDurable = Callable[[bool], None]
"""Called exactly once: with True when the rows are durable, with False if the disk failed."""
Staged = tuple[Sequence[Change], OnDurable]


class Writer:
    """The only writer of records to a log store."""

    def __init__(self, store: KeyValueStore, on_failure: Callable[[StoreError], None]) -> None:
        self._store = store
        self._on_failure = on_failure
        self._loop = asyncio.get_running_loop()
        self._staged: list[Staged] = []
        self._written: list[Staged] = []
        self._wake = asyncio.Event()
        self._failed = False
        self._flush_scheduled = False
        self._bytes = 0
        self.awaits_space = False
        """Whether the disk is full. While the store is opened again, it cannot be read either."""

    @property
    def is_full(self) -> bool:
        """Whether callers should retry later."""
        return self._bytes >= STAGED_BYTES_MAX or self.awaits_space

    def stage(self, rows: Sequence[Change], on_durable: OnDurable) -> None:
        """Write rows, together with the others of this turn. Callbacks are called in the order of
        staging.
        """
        if self._failed:
            self._loop.call_soon(on_durable, False)
            return
        self._staged.append((rows, on_durable))
        self._bytes += _size(rows)
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._loop.call_soon(self._flush)

    def stop(self) -> None:
        """Stop writing, because the store will be closed. Reject staged rows."""
        self._failed = True
        self._deny(self._staged)
        self._staged = []

    def settle(self) -> bool:
        """Write the staged rows, so that reads of the store include them. False if the store is
        busy.
        """
        if self._staged and not self._failed:
            self._write()
        return not self._staged and not self.awaits_space

    async def run(self) -> None:
        """Sync written rows in rounds. Cancellation abandons the callbacks: their stores are then
        neither acknowledged nor rejected.
        """
        while True:
            await self._wake.wait()
            self._wake.clear()
            if self.awaits_space:
                await self._reopen()
            if self._written:
                await self._sync()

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
        self._bytes -= sum([_size(rows) for rows, _ in syncing])
        for _, on_durable in syncing:
            on_durable(True)

    def _await_space(self, error: StoreFull) -> None:
        if not self.awaits_space:
            logger.warning("log server waiting for disk space", reason=str(error))
        self.awaits_space = True
        self._wake.set()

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

    def _flush(self) -> None:
        self._flush_scheduled = False
        if self._failed:
            staged, self._staged = self._staged, []
            self._deny(staged)
        elif self._staged and not self.awaits_space:
            self._write()
            if self._staged:
                self._flush_scheduled = True
                self._loop.call_later(BUSY_PAUSE_S, self._flush)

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
        self._written.extend(staged)
        self._wake.set()

    def _batch(self, staged: Sequence[Staged]) -> WriteBatch:
        batch = self._store.batch()
        for rows, _ in staged:
            for row in rows:
                if isinstance(row, Put):
                    batch.put(row.family, row.key, row.value)
                else:
                    batch.delete_range(*row)
        return batch

    def _fail(self, error: StoreError, waiting: list[Staged]) -> None:
        self._failed = True
        logger.error("log store failed; no more stores are accepted", error=str(error))
        self._on_failure(error)
        waiting = waiting + self._written
        self._written = []
        self._deny(waiting)

    def _deny(self, waiting: list[Staged]) -> None:
        for _, on_durable in waiting:
            on_durable(False)


def _size(rows: Sequence[Change]) -> int:
    """The memory that a row uses until it is durable."""
    return sum([row.size_bytes for row in rows if isinstance(row, Put)])

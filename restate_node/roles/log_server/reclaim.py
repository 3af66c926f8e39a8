"""Frees the disk space of trimmed records.

    trim ─▶ range deleted ─▶ a row of some bytes: nothing is free yet
                 └─ when it pays ─▶ memory to files, so that the write-ahead log goes
                                 ─▶ sorted files merged ─▶ blob files without a record go

The database merges files only when there are enough of them. So without this task, a log that is
trimmed and gets no more records would keep its disk space.

Each sorted file has rows of all loglets, so a merge writes all of them again. The records lie in
blob files and stay there, but each row that is kept costs a pointer of about 25 bytes. So a merge
waits until enough records are trimmed to pay for that. A few records may be large, so time pays,
too: their space returns on an idle node, after a wait that grows with the store.

While the store is about to fill its disk, a merge follows each trim, and also copies the records
out of blob files that are partly trimmed.

The count is in memory only. After a restart, the next merge covers the earlier trims.

Driven by one task of `LogServer`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

import structlog

from restate_node.roles.log_server.log_store import DATA, DeleteRange
from restate_node.runtime.ports import StoreError

logger = structlog.get_logger(__name__)

PAUSE_S: Final = 10.0
ROWS_PER_RECORD: Final = 4
"""The rows that a merge may read for each trimmed record."""
ROWS_PER_S: Final = 1_000
"""The further rows that a merge may read for each second that it has waited."""
WAIT_S_MAX: Final = 1800.0
URGENT_PAUSE_S: Final = 2.0
URGENT_KEPT_SHARE: Final = 0.2
"""The share of the store that trimmed records may keep in an urgent merge. Most other records will
soon be trimmed, too, so copying them must free at least this much."""
_LAST_KEY: Final = b"\xff" * 16


class CompactableStore(Protocol):
    """The part of a store that this module uses. All methods raise StoreError."""

    def estimate_rows(self, family: str) -> int:
        """About how many rows a compaction of the family reads."""
        ...

    async def flush(self) -> None:
        """Write the rows in memory to files."""
        ...

    async def compact(self, kept_share: float = 0.0) -> None:
        """Free the space of deleted rows. Up to `kept_share` of the store may stay unreclaimed."""
        ...

    async def compact_range(self, family: str, start: bytes, end: bytes) -> None:
        """Free the space of deleted rows in the range."""
        ...


class SpaceReclaimer:
    """Counts the trimmed records that still occupy space, and merges their files."""

    def __init__(self) -> None:
        self.is_urgent: Callable[[], bool] = lambda: False
        """Whether the store is about to fill its disk. The node sets it."""
        self._records = 0
        self._noted = asyncio.Event()

    def note(self, deleted: DeleteRange, records: int = 0) -> None:
        """Record that these rows are deleted.

        `records` counts the newly trimmed records, if that is known.
        """
        if deleted.start < deleted.end:
            self._records += records
            self._noted.set()

    async def run(self, store: CompactableStore) -> None:
        """Run until cancelled. One merge may continue after that."""
        while True:
            await self._noted.wait()
            try:
                await self._wait_until_it_pays(store)
                records = self._records
                # The write-ahead log also holds the records, until all column families are flushed.
                # The other family is small, and would stay in memory for a long time.
                await store.flush()
                if self.is_urgent():
                    await store.compact(URGENT_KEPT_SHARE)
                else:
                    await store.compact_range(DATA, b"", _LAST_KEY)
                self._records -= records
            except StoreError as error:
                logger.info("disk space of trimmed records not freed yet", reason=str(error))

    async def _wait_until_it_pays(self, store: CompactableStore) -> None:
        waited_s = 0.0
        while waited_s < WAIT_S_MAX:
            await asyncio.sleep(pause_s := URGENT_PAUSE_S if self.is_urgent() else PAUSE_S)
            waited_s += pause_s
            self._noted.clear()
            if self.is_urgent():
                return
            if store.estimate_rows(DATA) <= self._records * ROWS_PER_RECORD + waited_s * ROWS_PER_S:
                return

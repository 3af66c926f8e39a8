"""Frees the disk space of trimmed records.

    trim ─▶ range deleted ─▶ a row of some bytes: nothing is free yet
                 └─ `PAUSE_S` later ─▶ memory to files, so that the write-ahead log goes
                                    ─▶ files in that range merged ─▶ what was deleted is gone

The database merges files only when there are enough of them. So without this task, a log that is
trimmed and gets no more records would keep its disk space. Only files that overlap the trimmed
range are merged. Rows are sorted by loglet: a record of another loglet is rewritten once, when it
leaves the newest files, and then not again. Trims of the same moment are merged together, on a
thread of their own.

The ranges are in memory only. After a restart, the next trim of a loglet covers them.

Driven by one task of `LogServer`.
"""

from __future__ import annotations

import asyncio
from typing import Final, Protocol

import structlog

from restate_node.roles.log_server.log_store import DeleteRange
from restate_node.runtime.ports import StoreError

logger = structlog.get_logger(__name__)

PAUSE_S: Final = 10.0
RANGES_MAX: Final = 1_000
"""The loglets that wait for their turn. Others wait until their next trim."""


class CompactableStore(Protocol):
    """The part of a store that this module uses."""

    async def flush(self) -> None:
        """Write the rows in memory to files. Raises StoreError."""
        ...

    async def compact_range(self, family: str, start: bytes, end: bytes) -> None:
        """Free the space of deleted rows in the range. Raises StoreError."""
        ...


class SpaceReclaimer:
    """The deleted ranges whose files are not merged yet."""

    def __init__(self) -> None:
        self._ranges: dict[bytes, DeleteRange] = {}
        self._noted = asyncio.Event()

    def note(self, deleted: DeleteRange) -> None:
        """These deleted rows still occupy space. A later trim of a loglet includes them."""
        if deleted.start >= deleted.end:
            return
        if len(self._ranges) < RANGES_MAX or deleted.start in self._ranges:
            self._ranges[deleted.start] = deleted
            self._noted.set()

    async def run(self, store: CompactableStore) -> None:
        """Run until cancelled. One merge may continue after that."""
        while True:
            await self._noted.wait()
            await asyncio.sleep(PAUSE_S)
            self._noted.clear()
            ranges, self._ranges = self._ranges, {}
            try:
                # The write-ahead log also holds the records, until all column families are flushed.
                # The other family is small, and would stay in memory for a long time.
                await store.flush()
                for one in ranges.values():
                    await store.compact_range(one.family, one.start, one.end)
            except StoreError as error:
                logger.info("disk space of trimmed records not freed yet", reason=str(error))

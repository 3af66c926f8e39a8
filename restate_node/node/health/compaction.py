"""Frees the disk space of deleted rows in all stores of a node.

    `restatectl storage compact` ─────────────────┬─▶ write buffered rows ─▶ one store after another
    the disk is nearly full, a store has changed ─┘

A store frees that space by itself only as it gets new writes, and a node with a full disk takes
none. A disk may also stay nearly full for months. So the pause after an automatic round grows with
the time that the round took, unless the disk is full.

`run` is one task of a real node: a simulated store frees space at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final, Protocol, TypeAlias

import structlog

from restate_node.node.health.disk_space_monitor import MIB, DiskSpaceMonitor
from restate_node.runtime.ports import Clock, StoreError, StoreFull

logger = structlog.get_logger(__name__)

PAUSE_S: Final = 2.0
PAUSE_FACTOR: Final = 20
KEPT_SHARE: Final = 0.1
FULL_KEPT_SHARE: Final = 0.01
"""The share of a store that deleted rows may still take while the disk is full. To free less than
that, an automatic round does not copy all the other blobs."""


class Compactable(Protocol):
    """An open database that can be compacted."""

    @property
    def column_families(self) -> int: ...

    @property
    def size_bytes(self) -> int: ...

    @property
    def deleted_share_max(self) -> float: ...

    async def compact(self, kept_share: float = 0.0) -> None: ...


Databases: TypeAlias = Callable[[], Mapping[str, Compactable]]
"""The databases that are open, by their place in the data directory."""


async def _nothing() -> None:
    """Flush nothing, for a node without buffered rows."""


class Compactor:
    """Compacts one store at a time: together they would starve the node's own work."""

    def __init__(
        self, databases: Databases, flush: Callable[[], Awaitable[None]] = _nothing
    ) -> None:
        """Set the databases to compact.

        `flush` is called before compacting, to write out the rows that are still buffered in
        memory.
        """
        self.databases = databases
        self._flush = flush
        self._compacting = asyncio.Lock()

    async def compact(
        self, is_wanted: Callable[[str], bool], kept_share: float = 0.0
    ) -> dict[str, StoreError | None]:
        """Compact the wanted databases, and return the error of each, or None.

        If cancelled, the running compaction continues.
        """
        await self._flush()
        wanted = {name: one for name, one in self.databases().items() if is_wanted(name)}
        failures = {name: await self._compact(one, kept_share) for name, one in wanted.items()}
        for name, failure in failures.items():
            # The others may have made room. After a failed write, the owner has opened it again.
            if isinstance(failure, StoreFull) and (again := self.databases().get(name)):
                failures[name] = await self._compact(again, kept_share)
        return failures

    async def run(self, disk: DiskSpaceMonitor, clock: Clock) -> None:
        """Compact the changed stores whenever the disk is nearly full, until cancelled."""
        ended_s, took_s = 0.0, 0.0
        while True:
            await asyncio.sleep(PAUSE_S)
            began_s = clock.monotonic()
            pause_s = PAUSE_FACTOR * max(took_s, 1.0) if disk.has_room else took_s
            if (ended_s and began_s < ended_s + pause_s) or not disk.needs_compaction(self._size):
                continue
            size_bytes = self._size()
            kept_share = KEPT_SHARE if disk.has_room else FULL_KEPT_SHARE
            failures = await self.compact(partial(self._has_waste, kept_share), kept_share)
            ended_s = clock.monotonic()
            took_s = ended_s - began_s
            if (freed_mib := (size_bytes - self._size()) // MIB) > 0:
                logger.info("stores compacted for lack of space", freed_mib=freed_mib)
            for name, failure in failures.items():
                if failure is not None:
                    logger.debug("store not compacted", store=name, reason=str(failure))

    def _has_waste(self, kept_share: float, name: str) -> bool:
        return self.databases()[name].deleted_share_max > kept_share

    def _size(self) -> int:
        return sum(one.size_bytes for one in self.databases().values())

    async def _compact(self, database: Compactable, kept_share: float) -> StoreError | None:
        async with self._compacting:
            try:
                await database.compact(kept_share)
            except StoreError as error:
                return error
        return None

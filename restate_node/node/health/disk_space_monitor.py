"""Watches the free space on the disk of this node, and keeps its reserved file.

    every `POLL_S` ─▶ free space ─▶ protocol.disk_space ─┬▶ `no_room`: ingress, health, controller
                                                         ├▶ `needs_trim`: gossip, all leaders
                                                         ├▶ `needs_compaction`: `compaction`
                                                         └▶ reserved file is made or deleted

The reserved file of the former process is deleted first, because databases need space to open.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import structlog

from restate_node.protocol.disk_space import (
    crowds_disk,
    is_low,
    is_short,
    reserve_bytes,
    room_needed,
    trim_gives_room,
)
from restate_node.runtime.ports import Clock, Disk, StoreError

logger = structlog.get_logger(__name__)

POLL_S: Final = 0.5
POLL_BUSY_S: Final = 0.02
"""The interval while new work arrives: large calls can fill the last space within `POLL_S`."""
RESERVED_FILE: Final = "reserved-space"
MIB: Final = 1024 * 1024


class DiskSpaceMonitor:
    """Tracks the free space of the node's disk. `run` is its task."""

    def __init__(self, disk: Disk, clock: Clock) -> None:
        """Measure the free disk space for the first time. Raises StoreError."""
        self._disk = disk
        self._clock = clock
        self._polled_s = 0.0
        self._reserved_bytes = 0
        self._needed_bytes = 0
        self.has_room = True
        self._room_bytes = self._disk_bytes = 0
        self.is_low = False
        self.log_bytes: Callable[[], int] = int
        """Returns the size of the log store. A node with a log server sets this."""
        self.is_crowded = False
        """Whether the log store will soon fill the disk, or has filled it."""
        self.needs_trim = False
        """Whether the disk is crowded and a trim would free enough to justify snapshots on other
        nodes."""
        disk.remove_tree(RESERVED_FILE)
        self._poll()

    def no_room(self) -> str | None:
        """The reason why this node takes no new work, or None while its disk has room."""
        if self._clock.monotonic() - self._polled_s > POLL_BUSY_S:
            with suppress(StoreError):  # `run` reports it
                self._poll()
        return None if self.has_room else self._reason()

    def needs_compaction(self, store_bytes: Callable[[], int]) -> bool:
        """Whether the disk is nearly full, and the stores are large enough to be a cause."""
        room, size = self._room_bytes, self._disk_bytes
        return is_short(room, size) and crowds_disk(store_bytes(), room, size)

    @property
    def _needed_mib(self) -> int:
        return -(-self._needed_bytes // MIB)

    def _reason(self) -> str:
        needed = self._needed_mib
        return f"the disk of this node is full: it takes new work when {needed} MiB are free"

    async def run(self) -> None:
        """Watch the disk until cancelled. Cancellation leaves the reserved file as it is."""
        while True:
            try:
                self._poll()
                sizes = self.log_bytes(), self._room_bytes, self._disk_bytes
                self.is_crowded = crowds_disk(*sizes)
                self.needs_trim = self.is_crowded and trim_gives_room(
                    *sizes, has_room=self.has_room
                )
                await self._keep_reserve()
            except StoreError as error:
                logger.debug("disk reservation failed", reason=str(error))
            await asyncio.sleep(POLL_S)

    def _poll(self) -> None:
        self._polled_s = self._clock.monotonic()
        space = self._disk.space()
        room_bytes = space.free_bytes + self._reserved_bytes
        self._room_bytes, self._disk_bytes = room_bytes, space.size_bytes
        self.is_low = is_low(room_bytes, space.size_bytes)
        reserve = reserve_bytes(space.size_bytes)
        self._needed_bytes = room_needed(reserve, had_room=self.has_room)
        has_room = room_bytes >= self._needed_bytes
        if has_room == self.has_room:
            return
        self.has_room = has_room
        self._needed_bytes = room_needed(reserve, had_room=has_room)
        if has_room:
            logger.info("disk has space again")
        else:
            free_mib, needed_mib = space.free_bytes // MIB, self._needed_mib
            logger.warning(
                "the disk of this node is full", free_mib=free_mib, needed_mib=needed_mib
            )

    async def _keep_reserve(self) -> None:
        if self.has_room and not self._reserved_bytes:
            size_bytes = reserve_bytes(self._disk.space().size_bytes)
            await self._disk.reserve(RESERVED_FILE, size_bytes)
            self._reserved_bytes = size_bytes
        elif not self.has_room and self._reserved_bytes:
            await self._disk.discard(RESERVED_FILE)
            self._reserved_bytes = 0

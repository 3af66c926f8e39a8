"""Copies of a partition's store on the same disk: for snapshots, backups, comparisons and peers.

A copy consists of links, so the replica goes on meanwhile, and may even stop. `exported` keeps one
for a block of code. One that another node uses stays until it is closed, or gets no request for
`IDLE_S_MAX`. The next start removes what a crash has left.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.roles.worker.snapshots.transfer import Fill, SourceFile
from restate_node.runtime.ports import Disk, Pieces, StoreError
from restate_node.runtime.waiters import wait_at_most
from restate_node.types.log.offsets import INVALID_LSN

EXPORTS: Final = "db-snapshots"
IDLE_S_MAX: Final = 60.0


class DiskDirectory:
    """A directory of the disk, as source and target of a transfer."""

    def __init__(self, disk: Disk, path: str) -> None:
        self._disk = disk
        self.path = path

    def files(self) -> Sequence[SourceFile]:
        """The files, ordered by name."""
        return [SourceFile(file.name, file.size_bytes) for file in self._disk.list_files(self.path)]

    def read(self, name: str) -> Pieces:
        """The content of a file."""
        return self._disk.read_pieces(f"{self.path}/{name}")

    async def write(self, name: str, fill: Fill) -> None:
        """Write a file atomically."""
        await self._disk.write_pieces(f"{self.path}/{name}", fill)

    async def clear(self) -> None:
        """Remove the directory."""
        await self._disk.discard(self.path)


def export_path(store: PartitionStore, name: str) -> str:
    """The directory for a copy of the store.

    `name` MUST be unique among the copies of the partition.
    """
    return f"{EXPORTS}/{store.partition}/{name}"


class Export(DiskDirectory):
    """A copy of a partition's store on the same disk, at a path from `export_path`."""

    def __init__(self, disk: Disk, path: str) -> None:
        super().__init__(disk, path)
        self.applied = INVALID_LSN
        """The copy holds all records up to this LSN, and perhaps some more."""
        self.requests = 0
        self.is_closed = asyncio.Event()

    async def make(self, store: PartitionStore) -> None:
        """Export the store. Raises StoreError. Delete the copy in either case."""
        self.applied = await store.export(self.path)

    async def until_unused(self) -> None:
        """Wait until the copy is closed, and close it if `requests` stops growing."""
        requests = -1
        while self.requests > requests and not self.is_closed.is_set():
            requests = self.requests
            await wait_at_most(IDLE_S_MAX, self.is_closed.wait())
        self.is_closed.set()

    async def delete(self) -> None:
        with suppress(StoreError):  # The next start removes any leftovers.
            await self.clear()


@asynccontextmanager
async def exported(disk: Disk, store: PartitionStore, name: str) -> AsyncGenerator[Export]:
    """Export a copy of the store, and delete it after the block. Raises StoreError."""
    export = Export(disk, export_path(store, name))
    try:
        await export.make(store)
        yield export
    finally:
        await export.delete()

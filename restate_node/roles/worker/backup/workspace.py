"""The directory and the processes of one restore, drill or verification."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from typing import Final

import msgspec

from restate_node.protocol.disk_space import reserve_bytes, room_needed
from restate_node.protocol.partition.rows.tables import CorruptTable
from restate_node.roles.worker.backup.archive import ARCHIVE_FAILURES
from restate_node.roles.worker.store_jobs import StoreJobPool
from restate_node.runtime.ports import Disk, StoreError
from restate_node.types.archives.backups import Progress, RestoreRefused
from restate_node.types.data_format import UnsupportedFormat

FAILURES: Final = (*ARCHIVE_FAILURES, StoreError, CorruptTable, UnsupportedFormat)
"""All that an operation on a backup may raise. Each has a message for operators."""


class Workspace(msgspec.Struct, frozen=True):
    """A directory and processes for work on a backup. Its owner removes and ends them."""

    disk: Disk
    path: str
    progress: Progress
    jobs: StoreJobPool

    def check_space(self, needed_bytes: int) -> None:
        """Raise RestoreRefused unless the disk has `needed_bytes` free. Also raises StoreError.

        The reserve that a node needs on the disk to accept calls does not count as free.
        """
        space = self.disk.space()
        needed_bytes += room_needed(reserve_bytes(space.size_bytes), had_room=False)
        if space.free_bytes < needed_bytes:
            raise RestoreRefused(
                f"this needs {needed_bytes >> 20} MiB on the disk, which has "
                f"{space.free_bytes >> 20} MiB free: make space"
            )

    @asynccontextmanager
    async def cleaned_up(self) -> AsyncGenerator[Workspace]:
        """Yield the workspace. After the block, end its processes and delete its directory."""
        with suppress(StoreError):  # The work reports it.
            await self.disk.probe()  # See `Disk.open_store`.
        try:
            yield self
        finally:
            await self.jobs.end_idle()
            with suppress(StoreError):  # The next start removes any leftovers.
                await self.disk.discard(self.path)

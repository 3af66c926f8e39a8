"""The store of a partition outside of any processor: a restore applies records to it, and edits it.

Each edit counts as a record, because a store changes only together with its applied LSN. The log of
a restored partition begins after the last one.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Final

from restate_node.protocol.partition.apply import apply, raise_format
from restate_node.protocol.partition.rows import tables
from restate_node.roles.worker.backup.spool import when_not_busy
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.ports import Disk, StoreError
from restate_node.types.archives.backups import BackupError
from restate_node.types.log.offsets import Lsn
from restate_node.types.partitions import Partition
from restate_node.types.wal import Envelope
from restate_node.wire import journal_codec

STEPS_PER_TURN_MAX: Final = 32
BYTES_PER_TURN_MAX: Final = 1024 * 1024


class OfflineStore:
    """A partition's store, opened without a processor.

    Changes collect in `rows`. Methods raise StoreError.
    """

    def __init__(self, partition: Partition, store: PartitionStore) -> None:
        self.partition = partition
        self.store = store
        self.rows = store.begin()
        self._steps = 0
        self._format = 0

    @property
    def applied(self) -> Lsn:
        return tables.read_applied(self.rows, self.partition.id)

    def apply(self, envelope: Envelope, written: int, lsn: Lsn | None = None) -> None:
        """Apply the next record, which has that format. Raises BackupError."""
        lsn = lsn or Lsn(self.applied + 1)
        if written > self._format:
            raise_format(self.partition.id, written, self.rows)
            self._format = written
        try:
            apply(self.partition, journal_codec, lsn, envelope, self.rows)
        except StoreError:
            raise
        except Exception as error:
            raise BackupError(
                f"record {lsn} of partition {self.partition.id} cannot be applied: "
                f"{type(error).__name__}: {error}"
            ) from error

    async def throttle(self) -> None:
        """Count a change, and commit now and then. A commit replaces `rows`."""
        self._steps += 1
        if self._steps >= STEPS_PER_TURN_MAX or self.rows.size_bytes >= BYTES_PER_TURN_MAX:
            await self.commit()

    async def commit(self) -> None:
        """Write the changes, and let other tasks run."""
        if self.rows.changes:
            if self.applied == self.store.applied:
                self.rows.put([tables.write_applied(self.partition.id, Lsn(self.applied + 1))])
            await when_not_busy(lambda: self.store.commit(self.rows))
        self.rows, self._steps = self.store.begin(), 0
        await asyncio.sleep(0)


@asynccontextmanager
async def opened(disk: Disk, path: str, partition: Partition) -> AsyncGenerator[OfflineStore]:
    """Open a store for a block. All changes are durable after it, unless it fails. Raises
    StoreError, CorruptTable.
    """
    store = await PartitionStore.open(disk, partition.id, path)
    try:
        offline = OfflineStore(partition, store)
        yield offline
        await offline.commit()
        await store.flush()
    finally:
        await store.close()

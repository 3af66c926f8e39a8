"""Deletes the stores of partitions that have moved to other nodes.

    one round     no processor, and the metadata store says it has moved ─▶ read its applied LSN
    later rounds  ask the replicas ─▶ all are healthy and have flushed that LSN ─▶ delete

A store is first renamed into a directory that each start empties, so a crash leaves no half of it.
One that cannot be read stays, because nothing shows that the replicas have all its rows. A
corrupted store that it had replaced is deleted once the replicas are healthy.

Drives `protocol.store_cleanup`; `run` is one task per worker node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Container
from typing import Final

import structlog

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.protocol.partition.rows.tables import CorruptTable
from restate_node.protocol.store_cleanup import has_moved_away, is_redundant
from restate_node.roles.worker.context import PeerClient, WorkerContext
from restate_node.roles.worker.replica.bootstrap import DAMAGED
from restate_node.roles.worker.replica.partition_store import PartitionStore, store_path
from restate_node.roles.worker.snapshots.snapshotter import DOWNLOADS
from restate_node.runtime.ports import StoreCorrupted, StoreError
from restate_node.types.data_format import UnsupportedFormat
from restate_node.types.ids import PartitionId, PlainNodeId
from restate_node.types.log.offsets import INVALID_LSN, Lsn
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.messages.processors import ProcessorStatus
from restate_node.wire.metadata_keys import epoch_metadata_key
from restate_node.wire.partitions import decode_epoch_metadata
from restate_node.wire.storage_codec import CodecError

logger = structlog.get_logger(__name__)

INTERVAL_S: Final = 5.0


class StoreCleanup:
    """Deletes the unused stores of one worker node.

    `running` contains the partitions that have a processor now.
    """

    def __init__(self, context: WorkerContext, running: Container[PartitionId]) -> None:
        self._context = context
        self._running = running
        self._applied: dict[PartitionId, Lsn | None] = {}
        """The applied LSN of each store that no processor has used since it was read. None if it is
        unreadable."""
        partitions = context.services.partition_table.value.partitions
        self._found = {one for one in partitions if context.disk.exists(store_path(one))}
        """The partitions whose stores were found on the disk, at the start or in a later round."""

    def unused(self) -> tuple[PartitionId, ...]:
        """The partitions that have a store here, and no processor. It does not touch the disk."""
        return tuple(sorted(one for one in self._found if one not in self._running))

    def keep(self, partition: PartitionId) -> None:
        """Keep the store of a processor that starts.

        This revokes a deletion that is being decided.
        """
        self._applied.pop(partition, None)

    async def run(self, neighbours: PeerClient) -> None:
        """Delete stores until cancelled."""
        context = self._context
        while True:
            await asyncio.sleep(INTERVAL_S)
            for partition in context.services.partition_table.value.partitions:
                try:
                    await self._check(partition, neighbours)
                except (MetadataError, CodecError, RpcFailure, StoreError) as error:
                    logger.debug("unused store kept", partition=partition, reason=str(error))

    async def _check(self, partition: PartitionId, neighbours: PeerClient) -> None:
        context = self._context
        if partition in self._running or not context.disk.exists(store_path(partition)):
            return
        self._found.add(partition)
        # Opening or renaming a store blocks the loop. On a disk that hangs, it would stop the node.
        if context.before_opening is not None:
            await context.before_opening(partition)
        # The controller's last order may be outdated: the partition may be moving back.
        stored = await context.metadata.get(epoch_metadata_key(partition))
        epoch = None if stored is None else decode_epoch_metadata(stored.data)
        if epoch is None or not has_moved_away(epoch, context.me.id):
            return
        if partition not in self._applied:
            await self._read_applied(partition)
            return
        replicas = {
            node: await _status(neighbours, node, partition) for node in sorted(epoch.replicas)
        }
        # Only after the waits: a processor that has started meanwhile has removed this entry.
        applied = self._applied.get(partition)
        is_unreadable = applied is None and partition in self._applied
        if applied is not None and is_redundant(applied, replicas):
            await self.delete(partition)
        elif is_unreadable and is_redundant(INVALID_LSN, replicas):
            await context.disk.discard(f"{DAMAGED}/{partition}")

    async def _read_applied(self, partition: PartitionId) -> None:
        async with self._context.opening:
            # A processor that has started meanwhile may be replacing the store. An opening could
            # then create an empty one.
            if partition in self._running:
                return
            try:
                store = await PartitionStore.open(self._context.disk, partition)
            except (StoreCorrupted, CorruptTable, UnsupportedFormat) as error:
                self._applied[partition] = None
                logger.warning(
                    "unused store unreadable",
                    directory=store_path(partition),
                    reason=str(error),
                    advice="delete it when `restatectl doctor` finds the partition healthy",
                )
                return
            # A processor applies more records, which a deletion at this LSN would not consider.
            if partition not in self._running:
                self._applied[partition] = store.applied
            await store.close()

    async def delete(self, partition: PartitionId) -> None:
        """Delete the partition's store, which is gone before any other task runs.

        Raises StoreError.
        """
        disk = self._context.disk
        aside = f"{DOWNLOADS}/{partition}-moved"
        disk.remove_tree(aside)
        disk.rename(store_path(partition), aside)
        del self._applied[partition]
        self._found.discard(partition)
        await disk.discard(aside)
        await disk.discard(f"{DAMAGED}/{partition}")
        logger.info("store of a moved partition deleted", partition=partition)


async def _status(
    neighbours: PeerClient, node: PlainNodeId, partition: PartitionId
) -> ProcessorStatus | None:
    state = await neighbours.ask(node)
    return next((status for status in state.processors if status.partition == partition), None)

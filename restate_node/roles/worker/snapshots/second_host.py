"""Finds out which snapshots a second host can read.

Each machine may have a directory of its own at a `file://` destination, or an object store of its
own on loopback. Such a snapshot is lost with its machine, so it must not replace the log.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from restate_node.fabric.fabric import Fabric
from restate_node.roles.worker.snapshots.errors import SnapshotError
from restate_node.roles.worker.snapshots.repository import SnapshotRepository
from restate_node.runtime.ports import ObjectStoreError
from restate_node.types.ids import PartitionId, PlainNodeId
from restate_node.types.log.offsets import INVALID_LSN, Lsn
from restate_node.types.messages.fabric import Peer, RpcFailure
from restate_node.types.messages.processors import FindSnapshots, SnapshotsFound

ANSWER_S_MAX: Final = 5.0


async def find_snapshots(
    repository: SnapshotRepository | None, _: Peer, request: FindSnapshots
) -> SnapshotsFound:
    """Answer another host's question."""
    newest: dict[PartitionId, Lsn] = {}

    async def find(partition: PartitionId) -> None:
        with suppress(SnapshotError, ObjectStoreError):
            if repository is not None and (latest := await repository.status(partition)):
                newest[partition] = latest.newest.min_applied_lsn

    await asyncio.gather(*map(find, request.partitions))
    return SnapshotsFound(newest)


class SecondHost:
    """Remembers how far the snapshots reach that other hosts have read."""

    def __init__(self, fabric: Fabric, readers: Callable[[], Sequence[PlainNodeId]]) -> None:
        """`readers` returns one node of each other host that should be able to read snapshots."""
        self._fabric = fabric
        self._readers = readers
        self._read: dict[PartitionId, Lsn] = {}
        self.unshared: set[PartitionId] = set()
        """The partitions whose newest snapshot was not found by any host that has answered."""

    def readable(self, partition: PartitionId, lsn: Lsn | None) -> Lsn | None:
        """The LSN of a snapshot, lowered to what a second host has read."""
        if lsn is None or not self._readers():
            return lsn
        return min(lsn, self._read.get(partition, INVALID_LSN)) or None

    async def confirm(self, newest: Mapping[PartitionId, Lsn]) -> None:
        """Ask other hosts for these snapshots, until one has read each of them."""
        has_answer = False
        for reader in self._readers():
            if not (wanted := self._unread(newest)):
                break
            with suppress(RpcFailure):
                found = await self._fabric.call(
                    reader, FindSnapshots(wanted), SnapshotsFound, timeout_s=ANSWER_S_MAX
                )
                has_answer = True
                for partition, lsn in found.newest.items():
                    self._read[partition] = max(lsn, self._read.get(partition, INVALID_LSN))
        self.unshared = set(self._unread(newest) if has_answer else ())

    def _unread(self, newest: Mapping[PartitionId, Lsn]) -> tuple[PartitionId, ...]:
        return tuple(one for one, lsn in newest.items() if self._read.get(one, INVALID_LSN) < lsn)

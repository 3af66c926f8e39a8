"""The snapshot repository as the source of one replica's store.

    list the snapshots ─▶ wait for a slot ─▶ download ─ no bytes for a while ─▶ list them again

A client of a bucket repeats a request for minutes, and the other replicas may have the store. So a
repository that does not answer within seconds counts as failed. It may also be slow and the only
source. So the limit doubles after each timeout that has left the replica without a store.

Driven by `replica.bootstrap`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from restate_node.roles.worker.snapshots.errors import NoSnapshot, SnapshotTooOld
from restate_node.roles.worker.snapshots.exports import DiskDirectory
from restate_node.roles.worker.snapshots.repository import SnapshotRepository
from restate_node.roles.worker.snapshots.results import DownloadedSnapshot, ListedSnapshot
from restate_node.roles.worker.snapshots.snapshotter import ANSWER_S_MAX
from restate_node.roles.worker.snapshots.transfer import Fill
from restate_node.runtime.ports import ObjectStoreUnavailable, Piece, Write
from restate_node.runtime.task_center import task_group
from restate_node.types.ids import PartitionId
from restate_node.types.log.offsets import INVALID_LSN, Lsn
from restate_node.types.messages.processors import REPOSITORY, StoreTransfer

PATIENT_S_MAX: Final = 80.0


class _CountingTarget:
    """A directory that knows how much has arrived."""

    def __init__(self, directory: DiskDirectory) -> None:
        self._directory = directory
        self._sizes: dict[str, int] = {}
        """The bytes received so far, by file, because each is written by a thread of its own."""

    @property
    def received_bytes(self) -> int:
        return sum(self._sizes.values())

    async def write(self, name: str, fill: Fill) -> None:
        self._sizes[name] = 0

        async def counted(write: Write) -> None:
            def take(piece: Piece) -> None:
                write(piece)
                self._sizes[name] += len(piece)

            await fill(take)

        await self._directory.write(name, counted)

    async def clear(self) -> None:
        await self._directory.clear()
        self._sizes = dict.fromkeys(self._sizes, 0)


class RepositoryClient:
    """Downloads the snapshots of one partition."""

    def __init__(
        self, partition: PartitionId, repository: SnapshotRepository, slots: asyncio.Semaphore
    ) -> None:
        self._partition = partition
        self._repository = repository
        self._slots = slots
        self._answer_s_max = ANSWER_S_MAX
        self._was_silent = False
        self._download: tuple[ListedSnapshot, _CountingTarget] | None = None

    @property
    def transfer(self) -> StoreTransfer | None:
        """The download that runs, or waits for a slot."""
        if self._download is None:
            return None
        newest, target = self._download
        size_bytes = 0 if newest.metadata is None else newest.metadata.size_bytes
        applied = newest.snapshot.min_applied_lsn
        return StoreTransfer(
            REPOSITORY, applied, size_bytes, min(size_bytes, target.received_bytes)
        )

    def note_outcome(self, *, has_store: bool) -> None:
        """Record whether the replica has got a store, after it has tried all its sources."""
        if has_store:
            self._answer_s_max = ANSWER_S_MAX
        elif self._was_silent:
            self._answer_s_max = min(PATIENT_S_MAX, 2 * self._answer_s_max)
        self._was_silent = False

    async def newest(self, at_least: Lsn = INVALID_LSN) -> ListedSnapshot:
        """The newest snapshot, if it reaches that LSN. Raises SnapshotError, ObjectStoreError."""
        try:
            async with asyncio.timeout(self._answer_s_max):
                listed = await self._repository.list_snapshots(self._partition)
        except TimeoutError:
            self._was_silent = True
            text = f"the repository does not answer within {self._answer_s_max:.0f} s"
            raise ObjectStoreUnavailable(text) from None
        if not listed:
            raise NoSnapshot(self._partition)
        if (reached := listed[0].snapshot.min_applied_lsn) < at_least:
            raise SnapshotTooOld(reached, at_least)
        return listed[0]

    async def fetch(
        self, directory: DiskDirectory, at_least: Lsn, has_peers: Callable[[], Awaitable[bool]]
    ) -> DownloadedSnapshot:
        """Fill the directory. Raises SnapshotError, ObjectStoreError, UnsupportedFormat."""
        target = _CountingTarget(directory)
        self._download = await self.newest(at_least), target
        try:
            async with task_group() as group:
                watching = group.create_task(self._fail_if_silent(target, has_peers))
                async with self._slots:
                    found = await self._repository.download(
                        self._partition, target, at_least=at_least
                    )
                watching.cancel()
        except BaseExceptionGroup as failures:
            raise failures.exceptions[0] from None
        finally:
            self._download = None
        return found

    async def _fail_if_silent(
        self, target: _CountingTarget, has_peers: Callable[[], Awaitable[bool]]
    ) -> None:
        """Fail a download that has stalled, if the repository does not answer.

        This applies only if a peer could supply the store. Without peers, it is better to keep
        waiting.
        """
        while True:
            received_bytes = target.received_bytes
            await asyncio.sleep(ANSWER_S_MAX)
            if target.received_bytes == received_bytes and await has_peers():
                await self.newest()

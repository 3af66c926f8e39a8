"""A leader's part in a full backup and in a drill: it uploads or hashes a copy of its store.

It reads all rows of each copy, so that no corruption of its disk enters the backup. That may take
hours. So the work is a task of its own, and the caller asks again and again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, Generic, TypeVar

from restate_node.roles.worker.backup.archive import ARCHIVE_FAILURES
from restate_node.roles.worker.backup.context import BackupContext
from restate_node.roles.worker.backup.ownership import check_destination
from restate_node.roles.worker.comparison.hashing import ScanJob, ScanResult
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.roles.worker.replica.processor import PartitionProcessor
from restate_node.roles.worker.snapshots.exports import exported
from restate_node.roles.worker.snapshots.snapshotter import SNAPSHOT_FAILURES
from restate_node.roles.worker.store_jobs import JobFailure, JobFailureCause, StoreJobPool
from restate_node.runtime.ports import StoreCorrupted
from restate_node.runtime.task_center import TaskKind
from restate_node.types.archives.backups import StoreCheckpoint
from restate_node.types.ids import PartitionId
from restate_node.types.log.offsets import INVALID_LSN
from restate_node.types.messages.backups import CopyStore, HashStore, StoreCopied, StoreHashed
from restate_node.types.messages.fabric import Peer, RpcCode, RpcFailure

Request = TypeVar("Request", CopyStore, HashStore)
Result = TypeVar("Result")

ANSWER_AFTER_S: Final = 5.0


class _InFlightRequests(Generic[Request, Result]):
    """The running work for one kind of request: at most one for each partition."""

    def __init__(
        self, context: BackupContext, name: str, work: Callable[[Request], Awaitable[Result]]
    ) -> None:
        self._worker = context.worker
        self._name = name
        self._work: Callable[[Request], Awaitable[Result]] = work
        self._running: dict[PartitionId, tuple[Request, asyncio.Task[Result | RpcFailure]]] = {}

    async def answer(self, request: Request) -> Result | None:
        """The result, or None while the work runs. Raises RpcFailure."""
        task = self._task_for(request)
        await asyncio.wait((task,), timeout=ANSWER_AFTER_S)
        if not task.done():
            return None
        if self._running.get(request.partition) == (request, task):
            del self._running[request.partition]
        if task.cancelled():
            raise RpcFailure(RpcCode.FAILED, f"another {self._name} has begun, or the node stops")
        if isinstance(result := task.result(), RpcFailure):
            raise result
        return result

    def _task_for(self, request: Request) -> asyncio.Task[Result | RpcFailure]:
        if (known := self._running.get(request.partition)) is not None:
            if known[0] == request:
                return known[1]
            known[1].cancel()
        name = f"{self._name} of partition {request.partition}"
        task = self._worker.tasks.spawn(TaskKind.PARTITION_PROCESSOR, name, self._outcome(request))
        self._running[request.partition] = request, task
        return task

    async def _outcome(self, request: Request) -> Result | RpcFailure:
        try:
            async with self._worker.exporting:
                return await self._work(request)
        except RpcFailure as failure:
            return failure
        except (*ARCHIVE_FAILURES, *SNAPSHOT_FAILURES) as error:
            return RpcFailure(RpcCode.FAILED, str(error))


class CheckpointService:
    """Uploads or hashes copies of one worker node's stores. Its methods raise RpcFailure."""

    def __init__(
        self, context: BackupContext, processor: Callable[[PartitionId], PartitionProcessor]
    ) -> None:
        """Create the service.

        `processor` looks up a partition's processor, and raises RpcFailure if the partition does
        not run on this node.
        """
        self._context = context
        self._processor = processor
        self.jobs = StoreJobPool(context.worker.disk, context.worker.start_job_process)
        self._uploads = _InFlightRequests(context, "full backup", self._upload)
        self._hashings = _InFlightRequests(context, "drill", self._hash)

    async def upload(self, _: Peer, request: CopyStore) -> StoreCopied:
        return StoreCopied(await self._uploads.answer(request))

    async def hash(self, _: Peer, request: HashStore) -> StoreHashed:
        return await self._hashings.answer(request) or StoreHashed(INVALID_LSN, None)

    async def _upload(self, request: CopyStore) -> StoreCheckpoint:
        context, number = self._context, request.partition
        await check_destination(context)
        store = self._processor(number).sound_store(is_chosen=False)
        if store.applied < request.at_least:
            raise RpcFailure(RpcCode.NOT_READY, f"partition {number} is behind its log")
        attempt = self._attempt(number)
        async with exported(context.worker.disk, store, f"backup-{attempt}") as export:
            written, directory = store.format, f"{request.full_backup}/{attempt}"
            files = await context.history.write_store(directory, export)
            # Not before the upload: corruption may come in between, and opening changes the
            # directory.
            read = await self._read(store, ScanJob(export.path, number))
        key_range = context.cache.partition_table.value.partitions[number].key_range
        return StoreCheckpoint(number, key_range, directory, written, files, read.rows)

    async def _hash(self, request: HashStore) -> StoreHashed:
        store = self._processor(request.partition).sound_store(is_chosen=False)
        name = f"backup-{self._attempt(store.partition)}"
        async with exported(self._context.worker.disk, store, name) as export:
            read = await self._read(store, ScanJob(export.path, store.partition, with_hashes=True))
        return StoreHashed(read.applied, read.hashes)

    def _attempt(self, partition: PartitionId) -> str:
        """A unique name for one upload attempt, because a former leader may still be uploading."""
        return f"{partition}-{self._context.worker.rng.getrandbits(32):08x}"

    async def _read(self, store: PartitionStore, job: ScanJob) -> ScanResult:
        """Run a scan job on a copy of the store.

        If it finds corruption, the processor replaces its store, and the caller asks again.
        """
        read = await self.jobs.run(job, ScanResult)
        if not isinstance(read, JobFailure):
            return read
        if read.cause is not JobFailureCause.DAMAGE:
            raise RpcFailure(RpcCode.FAILED, read.reason)
        store.corruption.set(StoreCorrupted(read.reason))
        raise RpcFailure(RpcCode.NOT_READY, f"its store is damaged: {read.reason}")

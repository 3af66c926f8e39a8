"""A replica's part in a comparison: it keeps a copy of its rows, and hashes it on request.

The replica applies nothing between the record `CompareRows` and its copy, which takes a flush and a
few links. Hashing may take minutes, so the leader repeats its request until the answer is there.
"""

from __future__ import annotations

import asyncio
from typing import Final

from restate_node.roles.worker.comparison.hashing import HashJob
from restate_node.roles.worker.context import WorkerContext
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.roles.worker.snapshots.exports import Export, export_path
from restate_node.roles.worker.store_jobs import JobFailure, JobFailureCause
from restate_node.runtime.ports import StoreCorrupted, StoreError
from restate_node.runtime.task_center import TaskKind
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.comparisons import HashRows, HashRowsReply, RowHashes
from restate_node.types.messages.fabric import RpcCode, RpcFailure

ANSWER_S_MAX: Final = 1.0
REACH_S_MAX: Final = 20.0
"""How long a comparison waits for a replica to apply its record."""


class RowCheckpoint:
    """A copy of a store's rows at one LSN, and the hashing job for the newest request."""

    def __init__(self, store: PartitionStore, context: WorkerContext) -> None:
        self.lsn = store.applied
        self._export = Export(context.disk, export_path(store, f"compared-{self.lsn}"))
        self.is_closed = self._export.is_closed
        self._store = store
        self._context = context
        self._is_made = asyncio.Event()
        self._failure: JobFailure | None = None
        self._work: tuple[HashRows, asyncio.Task[RowHashes | JobFailure]] | None = None

    async def make(self) -> None:
        """Copy the rows. The store MUST apply nothing meanwhile."""
        try:
            await self._export.make(self._store)
        except StoreError as error:
            self._failure = JobFailure.of(error)
        finally:
            self._is_made.set()
            self._context.tasks.spawn(TaskKind.BACKGROUND, "compared rows", self._keep())

    async def answer(self, request: HashRows) -> HashRowsReply:
        """The hashes that the leader asks for. Raises RpcFailure."""
        self._export.requests += 1
        if self._work is None or (self._work[0] != request and self._work[1].done()):
            task = self._context.tasks.spawn(TaskKind.REQUEST, "hash rows", self._hash(request))
            self._work = request, task
        asked, task = self._work
        await asyncio.wait((task,), timeout=ANSWER_S_MAX)
        if asked != request or not task.done():
            return HashRowsReply(None)
        hashed = JobFailure("it has deleted its copy") if task.cancelled() else task.result()
        if isinstance(hashed, JobFailure):
            raise RpcFailure(RpcCode.FAILED, hashed.reason)
        return HashRowsReply(hashed)

    async def _hash(self, request: HashRows) -> RowHashes | JobFailure:
        await self._is_made.wait()
        job = HashJob(self._export.path, request)
        hashed = self._failure or await self._context.jobs.run(job, RowHashes)
        if isinstance(hashed, JobFailure) and hashed.cause is JobFailureCause.DAMAGE:
            self._store.corruption.set(StoreCorrupted(hashed.reason))
        return hashed

    async def _keep(self) -> None:
        await self._export.until_unused()
        if self._work is not None:
            self._work[1].cancel()
            await asyncio.wait((self._work[1],))
        await self._export.delete()


class RowCheckpoints:
    """The row checkpoints of one open store. Each new checkpoint closes the one before."""

    def __init__(self, store: PartitionStore, context: WorkerContext) -> None:
        self._store = store
        self._context = context
        self._newest: Watch[RowCheckpoint | None] = Watch(None)

    async def make(self) -> None:
        """Copy the rows as they are now. The store MUST apply nothing meanwhile."""
        if self._newest.value is not None:
            self._newest.value.is_closed.set()
        self._newest.set(copy := RowCheckpoint(self._store, self._context))
        await copy.make()

    async def reaching(self, lsn: Lsn) -> RowCheckpoint | None:
        """Wait for a copy of the rows at `lsn` or later, and return the newest copy.

        None if that takes too long, or if the replica has passed the LSN without a copy.
        """

        def is_there(copy: RowCheckpoint | None) -> bool:
            return copy is not None and copy.lsn >= lsn

        if self._store.applied < lsn:
            await wait_at_most(REACH_S_MAX, self._newest.until(is_there))
        return self._newest.value if is_there(self._newest.value) else None

    async def answer(self, request: HashRows) -> HashRowsReply:
        """The hashes that the leader asks for. Raises RpcFailure."""
        copy = await self.reaching(request.lsn)
        if copy is None or copy.lsn != request.lsn or copy.is_closed.is_set():
            raise RpcFailure(RpcCode.FAILED, f"it did not reach LSN {request.lsn} in time")
        return await copy.answer(request)

    def close(self, lsn: Lsn) -> None:
        """Delete the copy of that LSN soon."""
        if (copy := self._newest.value) is not None and copy.lsn == lsn:
            copy.is_closed.set()

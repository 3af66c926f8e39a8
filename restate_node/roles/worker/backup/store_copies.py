"""A leader's part in a full backup: it uploads a checkpoint of its store.

That may take hours. So the upload is a task of its own, and the uploader asks again and again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from restate_node.roles.worker.backup.archive import ARCHIVE_FAILURES
from restate_node.roles.worker.backup.context import BackupContext
from restate_node.roles.worker.replica.processor import PartitionProcessor
from restate_node.roles.worker.snapshots.taking import EXPORTS, SNAPSHOT_FAILURES, DiskDirectory
from restate_node.runtime.ports import StoreError
from restate_node.runtime.tasks import TaskKind
from restate_node.types.backups import BackupError, StoreCopy
from restate_node.types.ids import PartitionId
from restate_node.types.messages.backups import CopyStore, StoreCopied
from restate_node.types.messages.fabric import Peer, RpcCode, RpcFailure

ANSWER_AFTER_S: Final = 5.0


class StoreCopies:
    """The uploads of one worker: at most one for each partition."""

    def __init__(
        self, context: BackupContext, processor: Callable[[PartitionId], PartitionProcessor]
    ) -> None:
        """`processor` raises RpcFailure if the partition does not run on this node."""
        self._context = context
        self._processor = processor
        self._uploads: dict[
            PartitionId, tuple[CopyStore, asyncio.Task[StoreCopy | RpcFailure]]
        ] = {}

    async def answer(self, _: Peer, request: CopyStore) -> StoreCopied:
        """Raises RpcFailure."""
        upload = self._upload_for(request)
        await asyncio.wait((upload,), timeout=ANSWER_AFTER_S)
        if not upload.done():
            return StoreCopied(None)
        if self._uploads.get(request.partition) == (request, upload):
            del self._uploads[request.partition]
        if upload.cancelled():
            raise RpcFailure(RpcCode.FAILED, "another full backup has begun, or the node stops")
        if isinstance(result := upload.result(), RpcFailure):
            raise result
        return StoreCopied(result)

    def _upload_for(self, request: CopyStore) -> asyncio.Task[StoreCopy | RpcFailure]:
        if (known := self._uploads.get(request.partition)) is not None:
            if known[0] == request:
                return known[1]
            known[1].cancel()
        name = f"full backup of partition {request.partition}"
        upload = self._context.worker.tasks.spawn(
            TaskKind.PARTITION_PROCESSOR, name, self._outcome(request)
        )
        self._uploads[request.partition] = request, upload
        return upload

    async def _outcome(self, request: CopyStore) -> StoreCopy | RpcFailure:
        try:
            async with self._context.worker.exporting:
                return await self._upload(request)
        except RpcFailure as failure:
            return failure
        except (*ARCHIVE_FAILURES, *SNAPSHOT_FAILURES) as error:
            return RpcFailure(RpcCode.FAILED, str(error))

    async def _upload(self, request: CopyStore) -> StoreCopy:
        context, number = self._context, request.partition
        claim = (await context.archive.claim()).claim
        if claim is None or claim.fingerprint != context.cache.fingerprint:
            raise BackupError(f"{context.archive.url} is not the destination of the other workers")
        store = self._processor(number).sound_store(is_chosen=False)
        if store.applied < request.at_least:
            raise RpcFailure(RpcCode.NOT_READY, f"partition {number} is behind its log")
        # Each attempt has a directory of its own: a former leader may still be uploading.
        attempt = f"{number}-{context.worker.rng.getrandbits(32):08x}"
        export = DiskDirectory(context.worker.disk, f"{EXPORTS}/{number}/backup-{attempt}")
        try:
            await store.export(export.path)
            written, directory = store.format, f"{request.full_backup}/{attempt}"
            files = await context.history.write_store(directory, export)
        finally:
            with suppress(StoreError):  # The next start removes any leftovers.
                await export.clear()
        key_range = context.cache.partition_table.value.partitions[number].key_range
        return StoreCopy(number, key_range, directory, written, files)

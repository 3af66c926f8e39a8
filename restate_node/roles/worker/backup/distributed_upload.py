"""Spreads the records of a large round over the leaders of their partitions.

    uploader   the first 16 MiB ─┬─▶ its own share ─────────────────────┬─▶ all that is left
    a leader                     └─▶ its share ─▶ files ─▶ a receipt ───┘

A leader only adds files, and decides nothing. The uploader names them in its increment if it has
the answer, and finds the receipt at its own destination. In each other case it reads the same
records itself, so only the uploader ends a series or reports a problem.

A leader that was given up, or that works for a former uploader, does no harm. No manifest names its
files, and a name ends with the digest, so they replace no other content. They expire with the
increment whose number they have.

Drives `protocol.backup.upload_assignment`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import structlog

from restate_node.protocol.backup.log_continuity import LogDiverged
from restate_node.protocol.backup.upload_assignment import UploadAssigner
from restate_node.roles.worker.backup.archive import ARCHIVE_FAILURES, described, number_text
from restate_node.roles.worker.backup.context import BackupContext
from restate_node.roles.worker.backup.ownership import check_destination
from restate_node.roles.worker.backup.record_files import RecordFiles
from restate_node.roles.worker.snapshots.transfer import side_by_side
from restate_node.runtime.ports import ObjectStoreError
from restate_node.types.archives.backups import BackupError, CorruptBackup
from restate_node.types.archives.snapshots import SnapshotFile
from restate_node.types.ids import GenerationalNodeId, PartitionId
from restate_node.types.messages.backups import RecordsUploaded, UploadRecords
from restate_node.types.messages.fabric import Peer, RpcCode, RpcFailure

logger = structlog.get_logger(__name__)

ALONE_BYTES_MAX: Final = 16 * 1024 * 1024
"""Up to this size, the uploader uploads a round alone. Sharing it is not worth the additional files
and requests."""
READING_S_MAX: Final = 4.0
"""How long a leader reads its share. It then answers with what it has."""
SHARE_S_MAX: Final = 10.0
RECEIPT_BYTES: Final = 16


class UploadCoordinator:
    """Splits a round among the leaders, and collects their files. It runs on the uploader."""

    def __init__(self, context: BackupContext) -> None:
        self._context = context
        self._shares = UploadAssigner(context.worker.me)

    async def upload(self, records: RecordFiles, logs: Sequence[PartitionId]) -> None:
        """Upload the logs' new records, up to the limit of one increment.

        Raises LogDiverged, ObjectStoreError.
        """
        await records.read(logs, ALONE_BYTES_MAX)
        if left := records.unfinished(logs):
            await self._spread(records, left)
            await records.read(left)
        await records.flush()

    async def _spread(self, records: RecordFiles, logs: Sequence[PartitionId]) -> None:
        context, clock = self._context, self._context.worker.clock
        leaders, alive = context.leaders.value, context.alive.value
        shares = self._shares.divide(logs, leaders, alive, clock.monotonic())

        async def upload(worker: GenerationalNodeId) -> None:
            if worker == context.worker.me:
                await records.read(shares[worker])
                return
            try:
                await self._delegate(records, worker, shares[worker])
                self._shares.succeeded(worker)
            except (RpcFailure, *ARCHIVE_FAILURES) as error:
                self._shares.failed(worker, clock.monotonic())
                logger.warning(
                    "uploader takes over the logs of a leader", node=str(worker), reason=str(error)
                )

        await side_by_side(list(shares), upload, len(shares))

    async def _delegate(
        self, records: RecordFiles, leader: GenerationalNodeId, logs: Sequence[PartitionId]
    ) -> None:
        """Ask a leader to upload its logs' records, and add its files to `records`.

        Raises RpcFailure, BackupError, ObjectStoreError.
        """
        context = self._context
        request = UploadRecords(
            number=records.number,
            after={log: records.positions[log] for log in logs},
            ends={log: records.ends[log] for log in logs},
            logs_version=context.cache.logs.value.version,
            receipt=context.worker.rng.randbytes(RECEIPT_BYTES),
        )
        share = await context.fabric.call(leader, request, RecordsUploaded, timeout_s=SHARE_S_MAX)
        await self._collect(_receipt_of(request))
        records.add(share)
        if records.unfinished(logs) and share.record_bytes < ALONE_BYTES_MAX:
            raise BackupError(f"it has read only {share.record_bytes} bytes in its time")

    async def _collect(self, receipt: SnapshotFile) -> None:
        """Check that the leader's receipt file has arrived at this node's destination.

        The ownership claim would not prove a shared destination: a former destination and a copy
        have the claim, too.
        """
        history = self._context.history
        try:
            await history.read_file("records", receipt)
        except CorruptBackup:
            raise BackupError(
                "its files have not arrived: all nodes must share one backup.destination"
            ) from None
        with suppress(ObjectStoreError):  # It expires then.
            await history.delete("records", receipt.name)


async def upload_share(context: BackupContext, _: Peer, request: UploadRecords) -> RecordsUploaded:
    """Upload a leader's share of a round, for the uploader. Raises RpcFailure."""
    records = RecordFiles(context, request.number, request.after, request.ends)
    until_s = context.worker.clock.monotonic() + READING_S_MAX
    try:
        async with asyncio.timeout(SHARE_S_MAX):
            await check_destination(context)
            await context.cache.partition_table.until(lambda table: bool(table.partitions))
            # An older chain may have records that a forced seal has dropped.
            await context.cache.logs.until(lambda logs: logs.version >= request.logs_version)
            await records.read(list(request.after), until_s=until_s)
            await records.flush()
            await context.history.write_file("records", _receipt_of(request), request.receipt)
    except (LogDiverged, TimeoutError, *ARCHIVE_FAILURES) as error:
        raise RpcFailure(RpcCode.FAILED, str(error) or "the upload takes too long") from None
    return RecordsUploaded(records.positions, tuple(records.files), records.record_bytes)


def _receipt_of(request: UploadRecords) -> SnapshotFile:
    return described(number_text(request.number), request.receipt)

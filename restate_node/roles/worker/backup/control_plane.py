"""The backup for operators: `restate_node.backup.BackupSvc`, without its method `Restore`.

Each call sends its progress every second, and then its result. It ends when the operator cancels
it.

Statuses: ABORTED if another worker node may succeed, as when this one is not the uploader.
Otherwise FAILED_PRECONDITION.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import msgspec
from msgspec.structs import replace

from restate_node.protocol.backup.recovery_windows import listed_full
from restate_node.roles.worker.backup.agent import BackupAgent
from restate_node.roles.worker.backup.catalog import find_catalog, listing_of
from restate_node.roles.worker.backup.restore_drill import drill
from restate_node.roles.worker.backup.scheduler import BackupScheduler
from restate_node.roles.worker.backup.uploader import Uploader
from restate_node.roles.worker.backup.verification import verify
from restate_node.roles.worker.backup.workspace import FAILURES
from restate_node.roles.worker.progress_reporting import with_progress
from restate_node.runtime.task_center import TaskCenter
from restate_node.types.archives.backups import BackupError, Progress, history_name
from restate_node.types.messages.backups import (
    BackupListing,
    DrillResult,
    FullBackupInfo,
    ReclaimResult,
    VerificationReport,
)
from restate_node.types.messages.grpc_status import GrpcError, StatusCode
from restate_node.wire.pb import backup_pb2 as messages


class BackupSvc:
    """Implements `BackupSvc`, with one method for each call. Errors are GrpcErrors."""

    def __init__(self, agent: BackupAgent) -> None:
        self._agent = agent
        self._context = agent.context
        self._tasks = agent.context.worker.tasks

    def list_backup(self, _: messages.BackupRequest) -> AsyncIterator[messages.Report]:
        """List the backup, with what the uploader knows. The result is a `BackupListing`."""

        async def work(_: Progress) -> BackupListing:
            context, uploader, status = self._context, self._agent.uploader, self._agent.status
            try:
                catalog = await find_catalog(context.archive, uploader and uploader.catalog.value)
            except BackupError as error:
                raise BackupError("; ".join(filter(None, (str(error), status.problem)))) from None
            listing = listing_of(context.archive, catalog, context.now_ms())
            listing.problems.extend(filter(None, [status.damage, status.problem]))
            return replace(listing, verified=status.verified, is_from_cluster=True)

        return reported(self._tasks, work)

    def create_backup(self, request: messages.BackupRequest) -> AsyncIterator[messages.Report]:
        """Take a full backup. The result is a `FullBackupInfo`."""
        _, scheduler = self._uploading()

        async def work(progress: Progress) -> FullBackupInfo:
            return listed_full(await scheduler.take_full(progress))

        return reported(self._tasks, work)

    def verify_backup(self, _: messages.BackupRequest) -> AsyncIterator[messages.Report]:
        """Verify the backup. The result is a `VerificationReport`."""
        context = self._context

        async def work(progress: Progress) -> VerificationReport:
            async with self._proving(), context.workspace(progress, is_urgent=True) as workspace:
                found = await verify(context.archive, workspace, context.now_ms())
            await self._note(found)
            return found

        return reported(self._tasks, work)

    def drill_backup(self, _: messages.BackupRequest) -> AsyncIterator[messages.Report]:
        """Try a restore, and compare it with the cluster. The result is a `DrillResult`."""
        context = self._context

        async def work(progress: Progress) -> DrillResult:
            async with self._proving(), context.workspace(progress, is_urgent=True) as workspace:
                result = await drill(context.archive, workspace, context.now_ms, context)
            await self._note(result.found)
            return result

        return reported(self._tasks, work)

    def expire_backup(self, request: messages.ExpireRequest) -> AsyncIterator[messages.Report]:
        """Delete what is older than the retention. The result is an `ExpiryResult`."""
        (_, scheduler), retention_ms = self._uploading(), self._context.options.retention_ms
        kept_ms = request.kept_ms if request.HasField("kept_ms") else retention_ms
        return reported(
            self._tasks,
            lambda progress: scheduler.expire(kept_ms, progress, is_dry_run=request.dry_run),
        )

    def reclaim_backup(self, request: messages.BackupRequest) -> AsyncIterator[messages.Report]:
        """Take the destination back for this cluster. The result is a `ReclaimResult`."""
        (uploader, _), archive = self._uploading(), self._context.archive

        async def work(_: Progress) -> ReclaimResult:
            before = (await archive.claim()).claim
            after = (await uploader.reread(is_ordered=True)).claim
            await uploader.upload_all()
            if before is None or before.fingerprint == after.fingerprint:
                return ReclaimResult(archive.url, None)
            return ReclaimResult(archive.url, history_name(before.fingerprint))

        return reported(self._tasks, work)

    @asynccontextmanager
    async def _proving(self) -> AsyncGenerator[None]:
        """If the block fails with BackupError, make the uploader check the backup at once."""
        try:
            yield
        except BackupError:
            await self._agent.note_verification(None)
            raise

    async def _note(self, found: VerificationReport) -> None:
        """Record the result of a verification.

        If another cluster has written the backup, add that to the result's problems instead, even
        if the backup is intact.
        """
        archive = self._context.archive
        owner = (await archive.claim()).claim
        if owner is None or owner.fingerprint == self._context.cache.fingerprint:
            await self._agent.note_verification(found)
        else:
            found.problems.append(
                f"{archive.url} does not protect this cluster: another one has written it"
            )

    def _uploading(self) -> tuple[Uploader, BackupScheduler]:
        if self._agent.uploader is None or self._agent.scheduler is None:
            reason = self._agent.status.problem or "another node uploads the backup, or will"
            raise GrpcError(StatusCode.ABORTED, reason)
        return self._agent.uploader, self._agent.scheduler


def reported(
    tasks: TaskCenter, work: Callable[[Progress], Awaitable[msgspec.Struct]]
) -> AsyncIterator[messages.Report]:
    """Run the work and stream its progress and result. It ends if the caller stops listening."""
    progress = Progress()

    async def result() -> messages.Report:
        try:
            return messages.Report(result=msgspec.json.encode(await work(progress)).decode())
        except FAILURES as failure:
            raise GrpcError(StatusCode.FAILED_PRECONDITION, str(failure)) from None

    def report() -> messages.Report:
        return messages.Report(step=progress.step, done=progress.done, total=progress.total)

    return with_progress(tasks, "operation on a backup", result, report)

"""The backup for operators: `restate_node.backup.BackupSvc`, without its method `Restore`.

Each call sends its progress every second, and then its result. It ends when the operator cancels
it.

Statuses: ABORTED if another worker may succeed, as when this one is not the uploader. Otherwise
FAILED_PRECONDITION.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final

import msgspec

from restate_node.roles.worker.backup.agent import BackupAgent
from restate_node.roles.worker.backup.catalog import find_catalog, listing_of
from restate_node.roles.worker.backup.reconstruction import FAILURES, Workshop
from restate_node.roles.worker.backup.uploader import Uploader
from restate_node.roles.worker.backup.verification import verify
from restate_node.roles.worker.snapshots.taking import DOWNLOADS
from restate_node.runtime.tasks import TaskCenter, TaskKind
from restate_node.types.backups import BackupError, Progress
from restate_node.types.messages.backups import ListedFull, Listing, Verification
from restate_node.types.messages.grpc_status import GrpcError, StatusCode
from restate_node.wire.pb import backup_pb2 as messages

REPORT_INTERVAL_S: Final = 1.0


class BackupSvc:
    """The handlers, one method each; errors are GrpcErrors."""

    def __init__(self, agent: BackupAgent) -> None:
        self._agent = agent
        self._context = agent.context
        self._tasks = agent.context.worker.tasks

    def list_backup(self, _: messages.BackupRequest) -> AsyncIterator[messages.Report]:
        """The result is a `Listing`, with the problem of the uploader."""

        async def work(_: Progress) -> Listing:
            archive, problem = self._context.archive, self._agent.status.problem
            try:
                listing = listing_of(archive, await find_catalog(archive))
            except BackupError as error:
                raise BackupError("; ".join(filter(None, (str(error), problem)))) from None
            listing.problems.extend(filter(None, [problem]))
            return listing

        return reported(self._tasks, work)

    def create_backup(self, _: messages.BackupRequest) -> AsyncIterator[messages.Report]:
        """The result is a `ListedFull`."""
        uploader = self._uploader()

        async def work(progress: Progress) -> ListedFull:
            full = await uploader.take_full(progress)
            return ListedFull(full.name, full.at_ms, len(full.stores), full.size_bytes)

        return reported(self._tasks, work)

    def verify_backup(self, _: messages.BackupRequest) -> AsyncIterator[messages.Report]:
        """The result is a `Verification`. An intact backup of another cluster is a problem."""
        worker, archive = self._context.worker, self._context.archive
        path = f"{DOWNLOADS}/verification-{worker.rng.getrandbits(32):08x}"

        async def work(progress: Progress) -> Verification:
            result = await verify(archive, Workshop(worker.disk, path, progress))
            owner = (await archive.claim()).claim
            if owner is not None and owner.fingerprint != self._context.cache.fingerprint:
                result.problems.append(
                    f"{archive.url} does not protect this cluster: another one has written it"
                )
            return result

        return reported(self._tasks, work)

    def expire_backup(self, request: messages.ExpireRequest) -> AsyncIterator[messages.Report]:
        """The result is an `Expiry`."""
        uploader, retention_ms = self._uploader(), self._context.options.retention_ms
        kept_ms = request.kept_ms if request.HasField("kept_ms") else retention_ms
        return reported(
            self._tasks,
            lambda progress: uploader.expire(kept_ms, progress, is_dry_run=request.dry_run),
        )

    def _uploader(self) -> Uploader:
        if self._agent.uploader is None:
            reason = self._agent.status.problem or "another worker uploads the backup, or will"
            raise GrpcError(StatusCode.ABORTED, reason)
        return self._agent.uploader


async def reported(
    tasks: TaskCenter, work: Callable[[Progress], Awaitable[msgspec.Struct]]
) -> AsyncIterator[messages.Report]:
    """Run the work for as long as its caller listens."""
    progress = Progress()

    async def outcome() -> msgspec.Struct | Exception:
        try:
            return await work(progress)
        except FAILURES as failure:
            return failure

    task = tasks.spawn(TaskKind.REQUEST, "operation on a backup", outcome())
    try:
        while not (await asyncio.wait((task,), timeout=REPORT_INTERVAL_S))[0]:
            yield messages.Report(step=progress.step, done=progress.done, total=progress.total)
    finally:
        task.cancel()
    if task.cancelled():
        raise GrpcError(StatusCode.UNAVAILABLE, "the node is stopping")
    if isinstance(result := task.result(), Exception):
        raise GrpcError(StatusCode.FAILED_PRECONDITION, str(result))
    yield messages.Report(result=msgspec.json.encode(result).decode())

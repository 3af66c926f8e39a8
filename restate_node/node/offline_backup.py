"""Lists, verifies and drills a backup in the process of `restatectl`, without a cluster.

Credentials come from the environment, as for the tools of the cloud. All functions raise
BackupError.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import AsyncGenerator
from contextlib import aclosing, asynccontextmanager
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

import structlog

from restate_node.node.job_child import start_job_process
from restate_node.roles.worker.backup.archive import Archive
from restate_node.roles.worker.backup.catalog import find_catalog, listing_of
from restate_node.roles.worker.backup.restore_drill import drill
from restate_node.roles.worker.backup.verification import verify
from restate_node.roles.worker.backup.workspace import FAILURES, Workspace
from restate_node.roles.worker.store_jobs import StoreJobPool
from restate_node.runtime.ports import ObjectStoreDenied
from restate_node.runtime.real.clock import RealClock
from restate_node.runtime.real.disk import RealDisk
from restate_node.runtime.real.host.cpu_limit import usable_cores
from restate_node.runtime.real.objects.store import open_url
from restate_node.runtime.service_addresses import exempt_loopback
from restate_node.types.archives.backups import BackupError, Progress
from restate_node.types.messages.backups import BackupListing, DrillResult, VerificationReport
from restate_node.types.options.backup import BackupOptions

INSTEAD_OF_OPTIONS: Final = "here, --from and the variables of restatectl replace these options"


async def list_backup(url: str) -> BackupListing:
    """List the backups at the URL, from their manifests."""
    async with _opened(url) as archive:
        return listing_of(archive, await find_catalog(archive), RealClock().unix_ms())


async def verify_backup(url: str, progress: Progress) -> VerificationReport:
    """Verify a backup by replaying it in a temporary directory."""
    async with _opened(url) as archive, _workspace(progress) as workspace:
        return await verify(archive, workspace, RealClock().unix_ms())


async def drill_backup(url: str, progress: Progress) -> DrillResult:
    """Test a restore of the backup, into a temporary directory."""
    async with _opened(url) as archive, _workspace(progress) as workspace:
        return await drill(archive, workspace, RealClock().unix_ms)


@asynccontextmanager
async def _workspace(progress: Progress) -> AsyncGenerator[Workspace]:
    with tempfile.TemporaryDirectory(prefix="restatectl-") as directory:
        disk = RealDisk(Path(directory))
        jobs = StoreJobPool(disk, partial(start_job_process, Path(directory)), usable_cores())
        async with Workspace(disk, "replay", progress, jobs).cleaned_up() as workspace:
            yield workspace


@asynccontextmanager
async def _opened(url: str) -> AsyncGenerator[Archive]:
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # The output is the report.
    exempt_loopback(os.environ)
    try:
        async with aclosing(
            Archive(partial(open_url, BackupOptions(), Random(url)), url)
        ) as archive:
            yield archive
    except ObjectStoreDenied as error:
        raise BackupError(f"{error} ({INSTEAD_OF_OPTIONS})") from None
    except (*FAILURES, OSError) as error:
        raise BackupError(str(error)) from None

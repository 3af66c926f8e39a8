"""Lists and verifies a backup in the process of `restatectl`, without a cluster.

Credentials come from the environment, as for the tools of the cloud. Both functions raise
BackupError.
"""

from __future__ import annotations

import tempfile
from collections.abc import AsyncGenerator
from contextlib import aclosing, asynccontextmanager
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

import structlog

from restate_node.roles.worker.backup.archive import Archive
from restate_node.roles.worker.backup.catalog import find_catalog, listing_of
from restate_node.roles.worker.backup.reconstruction import FAILURES, Workshop
from restate_node.roles.worker.backup.verification import verify
from restate_node.runtime.ports import ObjectStoreDenied
from restate_node.runtime.real.disk import RealDisk
from restate_node.runtime.real.objects.store import open_url
from restate_node.types.backups import BackupError, Progress
from restate_node.types.messages.backups import Listing, Verification
from restate_node.types.options.backup import BackupOptions

INSTEAD_OF_OPTIONS: Final = "here, --from and the variables of restatectl replace these options"


async def list_backup(url: str) -> Listing:
    """What the manifests say."""
    async with _opened(url) as archive:
        return listing_of(archive, await find_catalog(archive))


async def verify_backup(url: str, progress: Progress) -> Verification:
    """Replays in a temporary directory."""
    async with _opened(url) as archive:
        with tempfile.TemporaryDirectory(prefix="restatectl-") as directory:
            return await verify(archive, Workshop(RealDisk(Path(directory)), "replay", progress))


@asynccontextmanager
async def _opened(url: str) -> AsyncGenerator[Archive]:
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # The output is the report.
    try:
        async with aclosing(
            Archive(partial(open_url, BackupOptions(), Random(url)), url)
        ) as archive:
            yield archive
    except ObjectStoreDenied as error:
        raise BackupError(f"{error} ({INSTEAD_OF_OPTIONS})") from None
    except (*FAILURES, OSError) as error:
        raise BackupError(str(error)) from None

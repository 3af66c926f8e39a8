"""Deletes the backup files that no restore to a time within the retention needs.

The manifests of full backups go first. So an interrupted expiry leaves no backup that lacks files,
and the next one deletes the rest. A full backup whose manifest cannot be read may be the one that
the oldest retained time needs, so it stays until a later full backup covers that time.

Drives `protocol.backup.recovery_windows`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from restate_node.protocol.backup.recovery_windows import Catalog
from restate_node.roles.worker.backup.archive import (
    MANIFEST,
    Archive,
    ClusterArchive,
    Folder,
    number_in,
)
from restate_node.roles.worker.snapshots.transfer import side_by_side
from restate_node.runtime.ports import ListedObject
from restate_node.types.archives.backups import CorruptBackup, FullBackup, Progress
from restate_node.types.messages.backups import ExpiryResult

DELETION_ORDER: Final[tuple[Folder, ...]] = ("full", "stores", "increments", "records", "metadata")


class _Expired(NamedTuple):
    history: ClusterArchive
    folder: Folder
    files: list[ListedObject]


async def expire(
    archive: Archive,
    catalog: Catalog,
    now_ms: int,
    kept_ms: int,
    progress: Progress,
    *,
    is_dry_run: bool,
) -> ExpiryResult:
    """Delete what no kept backup needs. Raises BackupError, ObjectStoreError. Cancellation-safe."""
    gone = catalog.expired(now_ms, kept_ms)
    kept = [base.full for base in catalog.bases if base not in gone]
    needless: list[_Expired] = []
    # Without a usable full backup, nothing shows which files are needless.
    if kept:
        for fingerprint in catalog.claim.histories:
            own = [full for full in kept if full.fingerprint == fingerprint]
            unusable = [full.name for full in catalog.unusable if full.fingerprint == fingerprint]
            if (own or kept)[0].at_ms <= now_ms - kept_ms:
                unusable = [name for name in unusable if own and name > own[0].name]
            if own or not (unusable or fingerprint == catalog.claim.fingerprint):
                needless += await _needless_of(archive.history(fingerprint), own, unusable)
    files = [file for group in needless for file in group.files]
    progress.begin("deleting files", len(files))
    if not is_dry_run:
        # With all folders at once, an interrupted expiry could leave a manifest without its files.
        for group in needless:
            await side_by_side(group.files, partial(_delete, group, progress))
    return ExpiryResult(
        [base.listed for base in gone], len(files), sum(f.size_bytes for f in files)
    )


async def _needless_of(
    history: ClusterArchive, kept: Sequence[FullBackup], unusable: Sequence[str]
) -> list[_Expired]:
    """The files of a history that can be deleted. If no full backup is kept, that is all."""
    rules = await _rules(history, kept, unusable) if kept else None
    found: list[_Expired] = []
    for folder in DELETION_ORDER:
        files = [f async for f in history.names(folder) if rules is None or rules[folder](f.key)]
        found.append(_Expired(history, folder, files))
    return found


async def _rules(
    history: ClusterArchive, kept: Sequence[FullBackup], unusable: Sequence[str]
) -> dict[Folder, Callable[[str], bool]]:
    """For each folder, a function that tells whether a file's name can be deleted.

    Files that are newer than the catalog always stay.
    """
    names = {*(full.name for full in kept), *unusable}
    oldest, newest = min(number_in("full", name) or 0 for name in names), kept[-1].first
    inherited: set[str] | None = None
    with suppress(CorruptBackup):  # All versions stay then.
        first = await history.increment(oldest)
        inherited = {version.file.name for version in (*first.schemas, *first.rule_books)}

    def is_below(limit: int, folder: Folder, name: str) -> bool:
        return (number := number_in(folder, name)) is not None and number < limit

    def is_former_version(name: str) -> bool:
        return (
            inherited is not None and name not in inherited and is_below(oldest, "metadata", name)
        )

    def is_dropped(name: str) -> bool:
        full = name.partition("/")[0].removesuffix(MANIFEST)
        return full not in names and is_below(newest, "full", name)

    return {
        "full": is_dropped,
        "stores": is_dropped,
        "increments": partial(is_below, oldest, "increments"),
        "records": partial(is_below, oldest, "records"),
        "metadata": is_former_version,
    }


async def _delete(group: _Expired, progress: Progress, file: ListedObject) -> None:
    await group.history.delete(group.folder, file.key)
    progress.done += 1

"""Deletes the files that no restore from the horizon on needs.

The manifests of full backups go first. So an interrupted expiry leaves no backup that lacks files,
and the next one deletes the rest. Nothing is deleted while a manifest of a full backup is damaged:
it may be the one that the horizon needs.

Drives `protocol.backup.ranges`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from restate_node.protocol.backup.ranges import Catalog, expired
from restate_node.roles.worker.backup.archive import (
    MANIFEST,
    Archive,
    Folder,
    History,
    number_in,
)
from restate_node.roles.worker.snapshots.transfer import side_by_side
from restate_node.runtime.ports import ListedObject
from restate_node.types.backups import BackupError, DamagedBackup, FullBackup, Progress
from restate_node.types.messages.backups import Expiry

DELETION_ORDER: Final[tuple[Folder, ...]] = ("full", "stores", "increments", "records", "metadata")


class _Needless(NamedTuple):
    history: History
    folder: Folder
    files: list[ListedObject]


async def expire(
    archive: Archive, catalog: Catalog, horizon_ms: int, progress: Progress, *, is_dry_run: bool
) -> Expiry:
    """Raises BackupError, ObjectStoreError. Cancellation-safe."""
    if catalog.damaged_fulls:
        raise BackupError(f"nothing expires: {catalog.damaged_fulls[0]}; delete its manifest")
    gone = expired(catalog.bases, horizon_ms)
    kept = [base.full for base in catalog.bases if base not in gone]
    needless: list[_Needless] = []
    for fingerprint in catalog.claim.histories if kept else ():
        own = [full for full in kept if full.fingerprint == fingerprint]
        if own or fingerprint != catalog.claim.fingerprint:
            needless += await _needless_of(archive.history(fingerprint), own)
    files = [file for group in needless for file in group.files]
    progress.begin("deleting files", len(files))
    for group in () if is_dry_run else needless:
        await side_by_side(group.files, partial(_delete, group, progress))
    return Expiry([base.listed for base in gone], len(files), sum(f.size_bytes for f in files))


async def _needless_of(history: History, kept: Sequence[FullBackup]) -> list[_Needless]:
    """Without a full backup to keep, all files of the history."""
    rules = await _rules(history, kept) if kept else None
    found: list[_Needless] = []
    for folder in DELETION_ORDER:
        files = [f async for f in history.names(folder) if rules is None or rules[folder](f.key)]
        found.append(_Needless(history, folder, files))
    return found


async def _rules(
    history: History, kept: Sequence[FullBackup]
) -> dict[Folder, Callable[[str], bool]]:
    """For each folder, whether a name is needless. What is newer than the catalog always stays."""
    oldest, newest = min(full.first for full in kept), max(full.first for full in kept)
    names = {full.name for full in kept}
    inherited: set[str] | None = None
    with suppress(DamagedBackup):  # All versions stay then.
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


async def _delete(group: _Needless, progress: Progress, file: ListedObject) -> None:
    await group.history.delete(group.folder, file.key)
    progress.done += 1

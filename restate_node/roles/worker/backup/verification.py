"""Verifies a backup: reads all rows of the newest full backup, and replays to the newest cut. A
thorough verification also reads every byte that a restore of an earlier time may need.

It keeps a few stores at a time on the local disk, and the records since the newest full backup.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from contextlib import aclosing
from itertools import groupby
from typing import Final

from restate_node.protocol.backup.cut_bounds import CutBounds, versions_from
from restate_node.protocol.backup.recovery_windows import BaseBackup, Catalog
from restate_node.roles.worker.backup.archive import Archive, ClusterArchive, Folder
from restate_node.roles.worker.backup.catalog import find_catalog
from restate_node.roles.worker.backup.reconstruction import (
    StoreRebuilder,
    fetch_store,
    stores_at_once,
)
from restate_node.roles.worker.backup.workspace import Workspace
from restate_node.roles.worker.snapshots.transfer import NullTarget, side_by_side
from restate_node.types.archives.backups import (
    BackupError,
    CorruptBackup,
    RestoreRefused,
    StoreCheckpoint,
)
from restate_node.types.archives.snapshots import SnapshotFile
from restate_node.types.messages.backups import VerificationReport

PROBLEMS_MAX: Final = 100


async def verify(
    archive: Archive, workspace: Workspace, now_ms: int, *, is_thorough: bool = True
) -> VerificationReport:
    """Verify the backup. Corruption is reported in the result.

    Raises `workspace.FAILURES` if the verification is inconclusive.
    """
    catalog = await find_catalog(archive)
    result = await _Verifier(archive, workspace, now_ms).run(catalog, is_thorough)
    if result.problems and _has_expired(catalog, newer := await find_catalog(archive, catalog)):
        return await _Verifier(archive, workspace, now_ms).run(newer, is_thorough)
    return result


def _has_expired(before: Catalog, after: Catalog) -> bool:
    kept = {base.full.name for base in after.bases}
    return any(base.full.name not in kept for base in before.bases)


class _Verifier:
    def __init__(self, archive: Archive, workspace: Workspace, now_ms: int) -> None:
        self._archive = archive
        self._workspace = workspace
        self._now_ms = now_ms
        self._result = VerificationReport()
        self._read_versions: set[tuple[int, str]] = set()

    async def run(self, catalog: Catalog, is_thorough: bool) -> VerificationReport:
        result = self._result
        if not catalog.bases:
            result.problems += catalog.damages
            self._note("there is no full backup yet, so nothing can be restored")
            return result
        newest, sizes = (
            catalog.bases[-1],
            sorted(c.size_bytes for c in catalog.bases[-1].full.stores),
        )
        stores_bytes = sum(sizes[-stores_at_once(self._workspace) :])
        self._workspace.check_space(stores_bytes + 2 * newest.record_bytes)
        result.full_backup = newest.full.name
        result.damage = catalog.damaged_end or await self._replay(catalog)
        if is_thorough:
            result.problems += catalog.damages
            result.files = result.size_bytes = 0
            self._read_versions.clear()
            for _, bases in groupby(catalog.bases, lambda base: base.series):
                await self._read_series(list(bases))
        if result.damage is not None and not result.problems:
            self._note(result.damage)
        return result

    async def _read_series(self, bases: Sequence[BaseBackup]) -> None:
        history, progress = (
            self._archive.history(bases[0].full.fingerprint),
            self._workspace.progress,
        )
        copies = [copy for base in bases for copy in base.full.stores]
        numbers = range(min(base.full.first for base in bases), bases[0].end.number + 1)
        progress.begin("reading files", len(copies) + len(numbers))
        await side_by_side(
            copies,
            lambda copy: self._step(self._read_store(history, copy)),
            stores_at_once(self._workspace),
        )
        await side_by_side(
            numbers, lambda number: self._step(self._read_increment(history, number))
        )

    async def _step(self, reading: Awaitable[None]) -> None:
        try:
            await reading
        except CorruptBackup as damage:
            self._note(str(damage))
        self._workspace.progress.done += 1

    async def _read_store(self, history: ClusterArchive, copy: StoreCheckpoint) -> None:
        if copy.rows is not None:  # Its leader has read the rows of the same bytes.
            await history.read_store(copy.directory, copy.files, NullTarget())
        else:
            path = f"{self._workspace.path}/unread/{history.fingerprint}/{copy.directory}"
            try:
                await fetch_store(history, copy, self._workspace, path)
            finally:
                await self._workspace.disk.discard(path)
        self._result.files += len(copy.files)
        self._result.size_bytes += copy.size_bytes

    async def _read_increment(self, history: ClusterArchive, number: int) -> None:
        increment = await history.increment(number)
        self._result.files += 1
        for file in increment.files:
            await self._read_file(history, "records", file)
        for version in (*increment.schemas, *increment.rule_books):
            if (name := (history.fingerprint, version.file.name)) not in self._read_versions:
                self._read_versions.add(name)
                await self._read_file(history, "metadata", version.file)

    async def _read_file(self, history: ClusterArchive, folder: Folder, file: SnapshotFile) -> None:
        await history.read_file(folder, file)
        self._result.files += 1
        self._result.size_bytes += file.size_bytes

    async def _replay(self, catalog: Catalog) -> str | None:
        """Replay the newest backup as a restore would. Returns the first problem, or None."""
        base, workspace, result = catalog.bases[-1], self._workspace, self._result
        history = self._archive.history(base.full.fingerprint)
        window = CutBounds(catalog, base, None, self._now_ms)
        await workspace.disk.discard(workspace.path)
        async with aclosing(StoreRebuilder(history, window, workspace)) as former:
            try:
                await former.find_cut(keeps_stores=False)
                for versions in (window.schemas, window.rule_books):
                    if (current := versions_from(versions.values(), None)[0]) is not None:
                        await self._read_file(history, "metadata", current.file)
            except RestoreRefused:
                raise
            except BackupError as error:
                return str(error)
        result.files += former.spool.files + sum(len(copy.files) for copy in base.full.stores)
        result.size_bytes += former.spool.size_bytes + base.full.size_bytes
        result.rows, result.replayed_records = former.rows, former.records + former.observed
        result.replayed_to_ms = base.newest_ms
        return next(iter(former.spool.damages), None)

    def _note(self, problem: str) -> None:
        if len(self._result.problems) < PROBLEMS_MAX and problem not in self._result.problems:
            self._result.problems.append(problem)

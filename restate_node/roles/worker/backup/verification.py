"""Verifies a backup: reads every byte that a restore may need, and replays to the newest cut.

It keeps a few stores at a time on the local disk, and the records since the newest full backup.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from contextlib import aclosing
from itertools import groupby
from typing import Final

from restate_node.protocol.backup.ranges import Base, Catalog
from restate_node.roles.worker.backup.archive import Archive, Folder, History
from restate_node.roles.worker.backup.catalog import find_catalog
from restate_node.roles.worker.backup.reconstruction import (
    STORES_AT_ONCE_MAX,
    Reconstruction,
    Workshop,
)
from restate_node.roles.worker.snapshots.transfer import Nowhere, side_by_side
from restate_node.types.backups import BackupError, DamagedBackup, StoreCopy
from restate_node.types.messages.backups import Verification
from restate_node.types.snapshots import SnapshotFile

PROBLEMS_MAX: Final = 100


async def verify(archive: Archive, workshop: Workshop) -> Verification:
    """Damage is in the result. Raises `reconstruction.FAILURES` if it cannot tell."""
    catalog = await find_catalog(archive)
    try:
        result = await _Verifier(archive, workshop).run(catalog)
        if result.problems and _has_expired(catalog, newer := await find_catalog(archive)):
            return await _Verifier(archive, workshop).run(newer)
        return result
    finally:
        await workshop.disk.discard(workshop.path)


def _has_expired(before: Catalog, after: Catalog) -> bool:
    kept = {base.full.name for base in after.bases}
    return any(base.full.name not in kept for base in before.bases)


class _Verifier:
    def __init__(self, archive: Archive, workshop: Workshop) -> None:
        self._archive = archive
        self._workshop = workshop
        self._result = Verification()
        self._read_versions: set[tuple[int, str]] = set()

    async def run(self, catalog: Catalog) -> Verification:
        self._result.problems += catalog.damages
        for _, bases in groupby(catalog.bases, lambda base: base.series):
            await self._read_series(list(bases))
        if not catalog.bases:
            self._note("there is no full backup yet, so nothing can be restored")
        elif not self._result.problems:
            await self._replay(catalog.bases[-1])
        return self._result

    async def _read_series(self, bases: Sequence[Base]) -> None:
        history, progress = (
            self._archive.history(bases[0].full.fingerprint),
            self._workshop.progress,
        )
        copies = [copy for base in bases for copy in base.full.stores]
        numbers = range(min(base.full.first for base in bases), bases[0].end.number + 1)
        progress.begin("reading files", len(copies) + len(numbers))
        await side_by_side(
            copies, lambda copy: self._step(self._read_store(history, copy)), STORES_AT_ONCE_MAX
        )
        await side_by_side(
            numbers, lambda number: self._step(self._read_increment(history, number))
        )

    async def _step(self, reading: Awaitable[None]) -> None:
        try:
            await reading
        except DamagedBackup as damage:
            self._note(str(damage))
        self._workshop.progress.done += 1

    async def _read_store(self, history: History, copy: StoreCopy) -> None:
        await history.read_store(copy.directory, copy.files, Nowhere())
        self._result.files += len(copy.files)
        self._result.size_bytes += copy.size_bytes

    async def _read_increment(self, history: History, number: int) -> None:
        increment = await history.increment(number)
        self._result.files += 1
        for file in increment.files:
            await self._read_file(history, "records", file)
        for version in (*increment.schemas, *increment.rule_books):
            if (name := (history.fingerprint, version.file.name)) not in self._read_versions:
                self._read_versions.add(name)
                await self._read_file(history, "metadata", version.file)

    async def _read_file(self, history: History, folder: Folder, file: SnapshotFile) -> None:
        await history.read_file(folder, file)
        self._result.files += 1
        self._result.size_bytes += file.size_bytes

    async def _replay(self, base: Base) -> None:
        workshop, sizes = self._workshop, sorted(copy.size_bytes for copy in base.full.stores)
        await workshop.disk.discard(workshop.path)
        workshop.check_space(sum(sizes[-STORES_AT_ONCE_MAX:]))
        history = self._archive.history(base.full.fingerprint)
        async with aclosing(Reconstruction(history, base, workshop)) as former:
            try:
                await former.find_cut(None, keeps_stores=False)
            except BackupError as error:
                self._note(str(error))
                return
        self._result.replayed_records = former.records + former.observed
        self._result.replayed_to_ms = base.times.to_ms

    def _note(self, problem: str) -> None:
        if len(self._result.problems) < PROBLEMS_MAX and problem not in self._result.problems:
            self._result.problems.append(problem)

"""Checks that the destination still has each file that a restore of the newest time needs.

A listing names a thousand files with their sizes, so a check costs few requests. It cannot see that
bytes have changed, or that a file was archived: a verification does.
"""

from __future__ import annotations

from contextlib import aclosing
from typing import Final, NamedTuple

from restate_node.protocol.backup.recovery_windows import BaseBackup
from restate_node.roles.worker.backup.archive import ClusterArchive, Folder, number_in
from restate_node.roles.worker.snapshots.transfer import NullTarget, side_by_side
from restate_node.types.archives.backups import Increment
from restate_node.types.archives.snapshots import SnapshotFile

FILES_PER_LISTING: Final = 1000
READS: Final = 3
"""The reads of claim and manifests before each check cost about as much as this many listings."""


class _RequiredFiles(NamedTuple):
    records: tuple[SnapshotFile, ...]
    metadata: tuple[SnapshotFile, ...]


class Inventory:
    """Remembers the files of each increment, so it reads each manifest at most once."""

    def __init__(self, history: ClusterArchive) -> None:
        self.listings = 0
        """The cost of the last check, in listings."""
        self._history = history
        self._needs: dict[int, _RequiredFiles] = {}
        self._shared: dict[SnapshotFile, SnapshotFile] = {}
        """One shared object for each metadata file: most increments name the same versions."""

    def add(self, increment: Increment) -> None:
        """Record which files an increment needs, when this node has written or read it."""
        versions = (one.file for one in (*increment.schemas, *increment.rule_books))
        shared = tuple(self._shared.setdefault(file, file) for file in versions)
        self._needs[increment.number] = _RequiredFiles(increment.files, shared)

    async def check(self, base: BaseBackup) -> None:
        """Check that the files exist. Raises CorruptBackup, BackupError for a newer format, and
        ObjectStoreError.
        """
        self.listings, numbers = READS, range(base.full.first, base.end.number + 1)
        self._needs = {n: needs for n, needs in self._needs.items() if n >= numbers.start}
        self._shared.clear()
        listed = await self._listed("increments", first=numbers.start)
        present = {number_in("increments", name) or 0 for name in listed}
        await side_by_side(sorted(set(numbers) - (present & self._needs.keys())), self._read)
        needed: dict[Folder, set[SnapshotFile]] = {
            "records": {file for number in numbers for file in self._needs[number].records},
            "metadata": {file for number in numbers for file in self._needs[number].metadata},
        }
        for folder, files in needed.items():
            sizes = await self._listed(folder, first=numbers.start if folder == "records" else 0)
            for file in sorted(files, key=lambda file: file.name):
                if sizes.get(file.name) != file.size_bytes:  # The listing may be outdated.
                    await self._history.read_file(folder, file)
        sizes = await self._listed("stores", f"{base.full.name}/")
        for copy in base.full.stores:
            above = f"{copy.directory}/"
            missing = [one for one in copy.files if sizes.get(above + one.name) != one.size_bytes]
            await self._history.read_store(copy.directory, missing, NullTarget())

    async def _read(self, number: int) -> None:
        self.add(await self._history.increment(number))

    async def _listed(self, folder: Folder, prefix: str = "", first: int = 0) -> dict[str, int]:
        """The sizes of the files, without those of increments before `first`."""
        count, sizes = 0, dict[str, int]()
        async with aclosing(self._history.names(folder, prefix)) as files:
            async for file in files:
                count += 1
                if (number_in(folder, file.key) or 0) >= first:
                    sizes[file.key] = file.size_bytes
        self.listings += 1 + count // FILES_PER_LISTING
        return sizes

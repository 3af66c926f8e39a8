"""The Disk port of a simulated process, on the medium of its host (`medium`)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from restate_node.runtime.ports import (
    FILE_PIECE_BYTES_MAX,
    DiskSpace,
    FileEntry,
    Pieces,
    Result,
    StoreError,
    StoreLocked,
    StoreOptions,
    Write,
)
from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.sorted_map import SortedMap
from restate_node.runtime.simulated.store import SimStore
from restate_node.runtime.simulated.volume import SimVolume, is_below, normal


class SimDisk:
    """The Disk port of one incarnation."""

    def __init__(self, medium: SimVolume, incarnation: Incarnation) -> None:
        medium.attach(incarnation)
        self._medium = medium
        self._incarnation = incarnation

    def lock(self) -> None:
        self._check_alive()
        owner = self._medium.owner
        if owner is not None and owner is not self._incarnation:
            raise StoreLocked(f"{owner} uses this data directory; stop it first")
        self._medium.owner = self._incarnation

    def space(self) -> DiskSpace:
        self._check_alive()
        return self._medium.space

    async def probe(self) -> None:
        self._check_alive()
        await self._medium.probe()

    async def reserve(self, path: str, size_bytes: int) -> None:
        await asyncio.sleep(self._medium.sync_seconds())
        self._check_alive()
        path = normal(path)
        self._medium.check_space(path, size_bytes)
        self._medium.files[path] = bytes(size_bytes)

    def open_store(self, path: str, options: StoreOptions) -> SimStore:
        self._check_alive()
        path = normal(path)
        image = self._medium.image_at(path, options)
        if image.owner is not None:
            raise StoreLocked(f"{path}: open in {image.owner}; close it first")
        self._medium.check_space(path, 1)
        image.owner = self._incarnation
        image.write_ahead_log = options.write_ahead_log
        for family in options.families:
            image.families.setdefault(family, SortedMap())
        return SimStore(self._medium, self._incarnation, path, image)

    def exists(self, path: str) -> bool:
        self._check_alive()
        path = normal(path)
        names = [*self._medium.files, *self._medium.stores]
        return any(is_below(name, path) for name in names)

    def read_file(self, path: str) -> bytes | None:
        self._check_alive()
        return self._medium.files.get(normal(path))

    def write_file(self, path: str, content: bytes) -> None:
        self._check_alive()
        path = normal(path)
        former = len(self._medium.files.get(path, b""))
        self._medium.check_space(path, len(content) - former)
        broken = self._medium.file_breaks()
        if not broken or self._medium.coin():
            self._medium.files[path] = bytes(content)
        self._medium.trace(f"file {path} {len(content)} bytes")
        if broken:
            raise StoreError(f"{path}: write failed; the old or the new content is there")

    def remove_tree(self, path: str) -> None:
        self._check_alive()
        path = normal(path)
        stores, files = self._medium.stores, self._medium.files
        for name in [name for name in stores if is_below(name, path)]:
            if stores[name].owner is not None:
                raise StoreError(f"{name}: still open; close it before removing {path}")
        for name in [name for name in stores if is_below(name, path)]:
            del stores[name]
        for name in [name for name in files if is_below(name, path)]:
            del files[name]

    def list_files(self, path: str) -> list[FileEntry]:
        self._check_alive()
        path = normal(path)
        files = self._medium.files
        names = sorted(name for name in files if name.rpartition("/")[0] == path)
        return [FileEntry(name.rpartition("/")[2], len(files[name])) for name in names]

    def rename(self, source: str, target: str) -> None:
        self._check_alive()
        source, target = normal(source), normal(target)
        if self.exists(target):
            raise StoreError(f"rename {source}: something is at {target}; remove it first")
        if not self.exists(source):
            raise StoreError(f"rename {source}: it is not there")
        stores, files = self._medium.stores, self._medium.files
        for name in [name for name in stores if is_below(name, source)]:
            assert stores[name].owner is None, f"{name} is open: close it before it is moved"
            stores[target + name[len(source) :]] = stores.pop(name)
        for name in [name for name in files if is_below(name, source)]:
            files[target + name[len(source) :]] = files.pop(name)
        self._medium.trace(f"rename {source} to {target}")

    async def discard(self, path: str) -> None:
        try:
            await asyncio.sleep(self._medium.sync_seconds())
        except asyncio.CancelledError:
            if self._incarnation.alive:
                self.remove_tree(path)
            raise
        self.remove_tree(path)

    def read_pieces(self, path: str) -> Pieces:
        content = self.read_file(path)
        if content is None:
            raise StoreError(f"{path}: there is no such file")
        for start in range(0, len(content), FILE_PIECE_BYTES_MAX):
            self._check_alive()
            yield content[start : start + FILE_PIECE_BYTES_MAX]

    async def in_thread(self, work: Callable[[], Result]) -> Result:
        await asyncio.sleep(self._medium.sync_seconds())
        return work()

    async def write_pieces(self, path: str, fill: Callable[[Write], Awaitable[None]]) -> None:
        normal(path)
        content = bytearray()
        await fill(content.extend)
        await asyncio.sleep(self._medium.sync_seconds())
        self.write_file(path, bytes(content))

    def _check_alive(self) -> None:
        if not self._incarnation.alive:
            raise StoreError(f"{self._incarnation} is dead")

"""The Disk port of a simulated process, on the volume of its host (`volume`)."""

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
    """The Disk port of one simulated process."""

    def __init__(self, volume: SimVolume, incarnation: Incarnation) -> None:
        volume.attach(incarnation)
        self._volume = volume
        self._incarnation = incarnation

    def lock(self) -> None:
        self._check_alive()
        owner = self._volume.owner
        if owner is not None and owner is not self._incarnation:
            raise StoreLocked(f"{owner} uses this data directory; stop it first")
        self._volume.owner = self._incarnation

    def space(self) -> DiskSpace:
        self._check_alive()
        return self._volume.space

    async def probe(self) -> None:
        self._check_alive()
        await self._volume.probe()

    async def reserve(self, path: str, size_bytes: int) -> None:
        await asyncio.sleep(self._volume.sync_seconds())
        self._check_alive()
        path = normal(path)
        self._volume.check_space(path, size_bytes)
        self._volume.files[path] = bytes(size_bytes)

    def open_store(self, path: str, options: StoreOptions) -> SimStore:
        self._check_alive()
        path = normal(path)
        image = self._volume.image_at(path, options)
        if image.owner is not None:
            raise StoreLocked(f"{path}: open in {image.owner}; close it first")
        self._volume.check_space(path, 1)
        image.owner = self._incarnation
        image.write_ahead_log = options.write_ahead_log
        for family in options.families:
            image.families.setdefault(family, SortedMap())
        return SimStore(self._volume, self._incarnation, path, image)

    def exists(self, path: str) -> bool:
        self._check_alive()
        path = normal(path)
        names = [*self._volume.files, *self._volume.stores]
        return any(is_below(name, path) for name in names)

    def read_file(self, path: str) -> bytes | None:
        self._check_alive()
        return self._volume.files.get(normal(path))

    def write_file(self, path: str, content: bytes) -> None:
        self._check_alive()
        path = normal(path)
        former = len(self._volume.files.get(path, b""))
        self._volume.check_space(path, len(content) - former)
        broken = self._volume.file_breaks()
        if not broken or self._volume.coin():
            self._volume.files[path] = bytes(content)
        self._volume.trace(f"file {path} {len(content)} bytes")
        if broken:
            raise StoreError(f"{path}: write failed; the old or the new content is there")

    def remove_tree(self, path: str) -> None:
        self._check_alive()
        path = normal(path)
        stores, files = self._volume.stores, self._volume.files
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
        files = self._volume.files
        names = sorted(name for name in files if name.rpartition("/")[0] == path)
        return [FileEntry(name.rpartition("/")[2], len(files[name])) for name in names]

    def rename(self, source: str, target: str) -> None:
        self._check_alive()
        source, target = normal(source), normal(target)
        if self.exists(target):
            raise StoreError(f"rename {source}: something is at {target}; remove it first")
        if not self.exists(source):
            raise StoreError(f"rename {source}: it is not there")
        stores, files = self._volume.stores, self._volume.files
        for name in [name for name in stores if is_below(name, source)]:
            assert stores[name].owner is None, f"{name} is open: close it before it is moved"
            stores[target + name[len(source) :]] = stores.pop(name)
        for name in [name for name in files if is_below(name, source)]:
            files[target + name[len(source) :]] = files.pop(name)
        self._volume.trace(f"rename {source} to {target}")

    async def discard(self, path: str) -> None:
        try:
            await asyncio.sleep(self._volume.sync_seconds())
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
        await asyncio.sleep(self._volume.sync_seconds())
        if (late_s := self._volume.stalled_until - asyncio.get_running_loop().time()) > 0:
            await asyncio.sleep(late_s)
        return work()

    async def write_pieces(self, path: str, fill: Callable[[Write], Awaitable[None]]) -> None:
        normal(path)
        content = bytearray()
        await fill(content.extend)
        await asyncio.sleep(self._volume.sync_seconds())
        self.write_file(path, bytes(content))

    def _check_alive(self) -> None:
        if not self._incarnation.alive:
            raise StoreError(f"{self._incarnation} is dead")

"""The files of one snapshot, from a directory to the object store and back, counted and hashed.

    SnapshotSource.read ─▶ count, SHA-256 ─▶ ObjectStore.upload
    ObjectStore.download ─▶ count, SHA-256 ─▶ SnapshotTarget.write

Digests are computed from the pieces while they are transferred: nothing is read twice, and only
these pieces are in memory. The thread of the store that moves a piece also hashes it: on the loop,
hashing would take as much time as all the rest. A file that arrives short or changed is requested
again, because a proxy may have corrupted it. If it stays so, the repository is corrupted.

Up to `TRANSFERS_MAX` files are under way at a time: small ones cost a round trip each.

Driven by `roles.worker.snapshots.repository`, and by `roles.worker.backup.archive`.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress
from typing import Final, Protocol, TypeAlias, TypeVar

import msgspec

from restate_node.roles.worker.snapshots.errors import SnapshotSourceChanged
from restate_node.runtime.ports import (
    ObjectMissing,
    ObjectStore,
    ObjectStoreUnavailable,
    Piece,
    Pieces,
    Write,
)
from restate_node.runtime.task_center import task_group
from restate_node.types.archives.snapshots import METADATA_FILE, SnapshotFile

TRANSFERS_MAX: Final = 8
READ_ATTEMPTS_MAX: Final = 3

Item = TypeVar("Item")
Fill: TypeAlias = Callable[[Write], Awaitable[None]]
"""Writes the content of one file, in order."""


class SourceFile(msgspec.Struct, frozen=True):
    """A local file that belongs to a snapshot."""

    name: str
    size_bytes: int


class SnapshotSource(Protocol):
    """An exported directory. It must not change before the snapshot is published."""

    def files(self) -> Sequence[SourceFile]:
        """Every file; names are plain, without directories."""
        ...

    def read(self, name: str) -> Pieces:
        """The content of one file."""
        ...


class SnapshotTarget(Protocol):
    """A staging directory. It becomes the partition's store only when all files are verified."""

    async def write(self, name: str, fill: Fill) -> None:
        """Create or replace one file with what `fill` writes. If `fill` raises, no file is made.

        Names have no directories. Several files may be written at a time.
        """
        ...

    async def clear(self) -> None:
        """Remove every file, before another snapshot is tried or the download is given up."""
        ...


class ContentDigest:
    """Computes a file's size and SHA-256 piece by piece, on the thread that transfers it."""

    __slots__ = ("_sha256", "size_bytes")

    def __init__(self) -> None:
        self._sha256 = hashlib.sha256()
        self.size_bytes = 0

    def add(self, piece: Piece) -> None:
        self.size_bytes += len(piece)
        self._sha256.update(piece)

    @property
    def sha256(self) -> str:
        return self._sha256.hexdigest()


class _SizeExceeded(Exception):
    """The file is longer than its size in the manifest."""


async def send_files(
    objects: ObjectStore, directory: str, source: SnapshotSource
) -> tuple[SnapshotFile, ...]:
    """Upload every file of `source` to `directory`.

    Raises SnapshotSourceChanged, and the errors of the object store.
    """
    files = source.files()
    sent: dict[str, SnapshotFile] = {}

    async def send(file: SourceFile) -> None:
        # Checks the name before anything is written under it.
        SnapshotFile(file.name, file.size_bytes, None)
        digest = ContentDigest()
        with closing(_outgoing(source.read(file.name), file, digest)) as pieces:
            await objects.upload(f"{directory}/{file.name}", pieces)
        sent[file.name] = SnapshotFile(file.name, digest.size_bytes, digest.sha256)

    await side_by_side(files, send)
    return tuple(sent[file.name] for file in files)


async def fetch_files(
    objects: ObjectStore,
    directory: str,
    files: Sequence[SnapshotFile],
    target: SnapshotTarget,
    *,
    to_the_end: bool = False,
    manifest: str = METADATA_FILE,
) -> tuple[str, ...]:
    """Download every file, and return the problems found. Empty if all files are intact.

    Stops early at a bad file, unless `to_the_end`. The problem texts refer to `manifest`. Raises
    the errors of the object store and of the target.
    """
    problems: list[str] = []

    async def fetch(file: SnapshotFile) -> None:
        # Only for speed: the snapshot is useless already.
        if problems and not to_the_end:
            return
        problem = await _fetch(objects, f"{directory}/{file.name}", file, target, manifest)
        if problem is not None:
            problems.append(f"{file.name} {problem}")

    await side_by_side(files, fetch)
    return tuple(sorted(problems))


class _ByteCounter:
    """Counts the bytes of one file, on the thread that transfers its pieces."""

    __slots__ = ("size_bytes",)

    def __init__(self) -> None:
        self.size_bytes = 0

    def add(self, piece: Piece) -> None:
        self.size_bytes += len(piece)


class NullTarget:
    """The target of a verification: reads everything, keeps nothing but the count."""

    def __init__(self) -> None:
        self._files: list[_ByteCounter] = []

    @property
    def read_bytes(self) -> int:
        """The number of bytes read so far."""
        return sum(file.size_bytes for file in self._files)

    async def write(self, name: str, fill: Fill) -> None:
        # One counter for each file: threads that share a counter would lose updates.
        file = _ByteCounter()
        self._files.append(file)
        await fill(file.add)

    async def clear(self) -> None:
        """Do nothing: this target keeps no files."""


def _outgoing(pieces: Pieces, file: SourceFile, digest: ContentDigest) -> Pieces:
    with closing(pieces):
        for piece in pieces:
            digest.add(piece)
            yield piece
    # Raise during the upload, so that the object is never created.
    if digest.size_bytes != file.size_bytes:
        raise SnapshotSourceChanged(file.name, file.size_bytes, digest.size_bytes)


async def _fetch(
    objects: ObjectStore, key: str, file: SnapshotFile, target: SnapshotTarget, manifest: str
) -> str | None:
    """Download a file, with retries. Returns the problem, or None once it is in the target."""
    if file.sha256 is None:
        return f"has no SHA-256 in {manifest}: it was written by another software"
    problem: str | None = None
    for attempt in range(1, READ_ATTEMPTS_MAX + 1):
        digest = ContentDigest()
        try:
            await _receive(objects, key, file, target, digest)
        except ObjectMissing:
            return "is missing"
        except ObjectStoreUnavailable:
            if attempt == READ_ATTEMPTS_MAX:
                raise
            continue
        problem = _difference(file, digest, manifest)
        if problem is None:
            return None
    return problem


async def _receive(
    objects: ObjectStore,
    key: str,
    file: SnapshotFile,
    target: SnapshotTarget,
    digest: ContentDigest,
) -> None:
    """Download the file once. `digest` counts and hashes the received bytes."""

    async def fill(write: Write) -> None:
        def take(piece: Piece) -> None:
            digest.add(piece)
            if digest.size_bytes > file.size_bytes:
                raise _SizeExceeded  # do not fill the disk with it
            write(piece)

        await objects.download(key, take)

    with suppress(_SizeExceeded):
        await target.write(file.name, fill)


def _difference(file: SnapshotFile, digest: ContentDigest, manifest: str) -> str | None:
    if digest.size_bytes > file.size_bytes:
        return f"has more than the {file.size_bytes} bytes of {manifest}"
    if digest.size_bytes < file.size_bytes:
        return f"has {digest.size_bytes} of {file.size_bytes} bytes"
    if digest.sha256 != file.sha256:
        return f"has another SHA-256 than in {manifest}"
    return None


async def side_by_side(
    items: Sequence[Item], work: Callable[[Item], Awaitable[None]], at_once_max: int = TRANSFERS_MAX
) -> None:
    """Run `work` on all items, at most `at_once_max` at a time.

    The first failure cancels the rest, and is raised without an exception group.
    """
    remaining = iter(items)

    async def worker() -> None:
        for item in remaining:
            await work(item)

    try:
        async with task_group() as group:
            for _ in range(min(at_once_max, len(items))):
                group.create_task(worker())
    except BaseExceptionGroup as failures:
        raise failures.exceptions[0] from None

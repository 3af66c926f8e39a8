"""The files of the backups at one destination.

    claim.json, claim-copy.json                 the cluster that may write here, and its histories
    <fingerprint>/increments/<number>.json      Increment
    <fingerprint>/records/<number>-<digest>     its records
    <fingerprint>/metadata/<number>-<kind>-…    versions of the schema and of the rule book
    <fingerprint>/full/<name>.json              FullBackup; the name begins with a number
    <fingerprint>/stores/<name>/<partition>-…/  the files of its stores

A manifest is written after its files, and deleted before them. It has their SHA-256, and its own.
An increment is written only if its number is free, so two uploaders never continue a series in two
ways. The keys of increments count down, but no reader relies on the order of a listing. Nothing can
be found without the claim, so it has a copy.

All methods raise ObjectStoreError. Those that read raise CorruptBackup, also for an archived file,
and BackupError for a newer format.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing, closing
from hashlib import sha256
from typing import Final, Literal, NamedTuple, TypeAlias

from restate_node.roles.worker.snapshots.transfer import (
    Fill,
    SnapshotSource,
    SnapshotTarget,
    fetch_files,
    send_files,
)
from restate_node.runtime.ports import (
    SMALL_OBJECT_BYTES_MAX,
    IfAbsent,
    IfMatches,
    ListedObject,
    ObjectArchived,
    ObjectStore,
    ObjectStoreError,
    OpenObjects,
    PutCondition,
    StoredObject,
    Unconditional,
)
from restate_node.types.archives.backups import (
    BackupError,
    CorruptBackup,
    FullBackup,
    Increment,
    MissingFile,
    OwnershipClaim,
    history_name,
)
from restate_node.types.archives.snapshots import SnapshotFile
from restate_node.wire.backups import decode_manifest, encode_manifest

Folder: TypeAlias = Literal["increments", "records", "metadata", "full", "stores"]

CLAIM_FILE: Final = "claim.json"
CLAIM_COPY: Final = "claim-copy.json"
MANIFEST: Final = ".json"
NUMBER_DIGITS: Final = 12
NUMBER_MAX: Final = 10**NUMBER_DIGITS - 1
DIGEST_CHARACTERS: Final = 16
ARCHIVE_FAILURES: Final = (BackupError, ObjectStoreError)


class ClaimFiles(NamedTuple):
    """The content of a destination's claim file and of its copy."""

    claim: OwnershipClaim | None
    condition: PutCondition
    """The condition under which the claim may be replaced."""
    damage: str | None = None
    """What is wrong with one of the two files, if anything."""
    is_copied: bool = False


class Archive:
    """The files of all backups at one destination. Its owner closes it."""

    def __init__(self, open_objects: OpenObjects, url: str) -> None:
        """Prepare the client, without connecting. Raises BackupError."""
        try:
            self._objects, prefix = open_objects(url)
        except ValueError as error:
            raise BackupError(str(error)) from None
        self.url = url
        self._prefix = f"{prefix}/" if prefix else ""

    async def claim(self) -> ClaimFiles:
        """Read the destination's ownership claim, or its copy if only the copy is readable."""
        keys = self._prefix + CLAIM_FILE, self._prefix + CLAIM_COPY
        claims: list[OwnershipClaim] = []
        damages: list[CorruptBackup] = []
        condition: PutCondition = Unconditional()  # If the original is there, but unreadable.
        for key in keys:
            try:
                stored = await _get(self._objects, key)
                if key == keys[0]:
                    condition = IfAbsent() if stored is None else IfMatches(stored.etag)
                claims.append(decode_manifest(_content(key, stored), OwnershipClaim, key))
            except CorruptBackup as error:
                damages.append(error)
        if claims:
            damage = str(damages[0]) if damages else None
            return ClaimFiles(claims[0], condition, damage, is_copied=claims[1:] == claims[:1])
        if all(isinstance(error, MissingFile) for error in damages):
            return ClaimFiles(None, condition)
        raise CorruptBackup(str(damages[0]))

    async def write_claim(self, claim: OwnershipClaim, condition: PutCondition) -> None:
        """Write the ownership claim if `condition` holds, then its copy.

        Raises PreconditionFailed.
        """
        content = encode_manifest(claim)
        # The copy comes second, or a cluster that loses the race would have overwritten it.
        await self._objects.put(self._prefix + CLAIM_FILE, content, condition)
        await self._objects.put(self._prefix + CLAIM_COPY, content, Unconditional())

    def history(self, fingerprint: int) -> ClusterArchive:
        return ClusterArchive(self._objects, self._prefix + history_name(fingerprint), fingerprint)

    async def aclose(self) -> None:
        await self._objects.close()


class ClusterArchive:
    """The files of one cluster."""

    def __init__(self, objects: ObjectStore, root: str, fingerprint: int) -> None:
        self.fingerprint = fingerprint
        self._objects = objects
        self._root = root

    # ------------------------------------------------------------ manifests

    async def increment(self, number: int) -> Increment:
        key = self._key("increments", _increment_name(number))
        found = decode_manifest(await self._manifest(key), Increment, key)
        # A copied manifest has a valid digest, but a restore would replay the wrong records.
        if (found.fingerprint, found.number) != (self.fingerprint, number):
            raise CorruptBackup(f"{key} is the manifest of another increment")
        return found

    async def write_increment(self, increment: Increment) -> None:
        """Write a new increment. Raises PreconditionFailed if its number is taken."""
        key = self._key("increments", _increment_name(increment.number))
        await self._objects.put(key, encode_manifest(increment), IfAbsent())

    async def full(self, name: str) -> FullBackup:
        key = self._key("full", name + MANIFEST)
        found = decode_manifest(await self._manifest(key), FullBackup, key)
        if (found.fingerprint, found.name) != (self.fingerprint, name):
            raise CorruptBackup(f"{key} is the manifest of another full backup")
        return found

    async def write_full(self, full: FullBackup) -> None:
        key = self._key("full", full.name + MANIFEST)
        await self._objects.put(key, encode_manifest(full), Unconditional())

    # ------------------------------------------------------------ files

    async def write_file(self, folder: Folder, file: SnapshotFile, content: bytes) -> None:
        """Write a file that `described` has named.

        A small one is sent with a single put, which never waits behind the uploads of a full
        backup.
        """
        if len(content) <= SMALL_OBJECT_BYTES_MAX:
            await self._objects.put(self._key(folder, file.name), content, Unconditional())
            return
        with closing(piece for piece in (content,)) as pieces:
            await self._objects.upload(self._key(folder, file.name), pieces)

    async def read_file(self, folder: Folder, file: SnapshotFile) -> bytes:
        target = _MemoryTarget()
        await self._fetch(self._key(folder), [file], target)
        return bytes(target.content)

    async def write_store(self, directory: str, source: SnapshotSource) -> tuple[SnapshotFile, ...]:
        """Upload the files of a store. Raises SnapshotError, and StoreError."""
        return await send_files(self._objects, self._key("stores", directory), source)

    async def read_store(
        self, directory: str, files: Iterable[SnapshotFile], target: SnapshotTarget
    ) -> None:
        await self._fetch(self._key("stores", directory), files, target)

    async def names(self, folder: Folder, prefix: str = "") -> AsyncGenerator[ListedObject]:
        """The files of a folder, with keys that are relative to it."""
        above = self._key(folder, "")
        async with aclosing(self._objects.list_objects(above + prefix)) as listed:
            async for one in listed:
                yield ListedObject(one.key.removeprefix(above), one.size_bytes)

    async def delete(self, folder: Folder, name: str) -> None:
        await self._objects.delete(self._key(folder, name))

    # ------------------------------------------------------------ inside

    async def _manifest(self, key: str) -> bytes:
        return _content(key, await _get(self._objects, key))

    async def _fetch(self, key: str, files: Iterable[SnapshotFile], target: SnapshotTarget) -> None:
        try:
            found = await fetch_files(self._objects, key, [*files], target, manifest="its manifest")
        except ObjectArchived as error:
            raise CorruptBackup(str(error)) from None
        if found:
            raise CorruptBackup(f"{key}/{found[0]}")

    def _key(self, folder: Folder, *below: str) -> str:
        return "/".join((self._root, folder, *below))


class _MemoryTarget:
    """A download target that keeps one small file in memory."""

    def __init__(self) -> None:
        self.content = bytearray()

    async def write(self, name: str, fill: Fill) -> None:
        # A download that has failed halfway is repeated, and its digest covers only the last try.
        await self.clear()
        await fill(self.content.extend)

    async def clear(self) -> None:
        self.content.clear()


def described(stem: str, content: bytes) -> SnapshotFile:
    """Describe a file. Its name ends with its digest, so that no other content ever replaces it."""
    digest = sha256(content).hexdigest()
    return SnapshotFile(f"{stem}-{digest[:DIGEST_CHARACTERS]}", len(content), digest)


def number_text(number: int) -> str:
    """Format the number of an increment as the beginning of a file's name."""
    return f"{number:0{NUMBER_DIGITS}}"


def number_in(folder: Folder, name: str) -> int | None:
    """The number of the increment with which a name begins. None for a file that is not ours."""
    digits = name[:NUMBER_DIGITS]
    if not (len(digits) == NUMBER_DIGITS and digits.isascii() and digits.isdecimal()):
        return None
    return NUMBER_MAX - int(digits) if folder == "increments" else int(digits)


def _increment_name(number: int) -> str:
    return number_text(NUMBER_MAX - number) + MANIFEST


def _content(key: str, stored: StoredObject | None) -> bytes:
    if stored is None:
        raise MissingFile(f"{key} is missing")
    return stored.content


async def _get(objects: ObjectStore, key: str) -> StoredObject | None:
    try:
        return await objects.get(key)
    except ObjectArchived as error:
        raise CorruptBackup(str(error)) from None
    except ValueError:
        raise CorruptBackup(f"{key} is damaged: it is too large for a manifest") from None

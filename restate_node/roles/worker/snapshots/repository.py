"""Snapshots of partitions in an object store that all nodes share.

    publish    files ─▶ metadata.json ─▶ latest.json, by conditional put      known from here on
    download   latest.json ─▶ metadata.json ─▶ files, counted and hashed ─▶ a DownloadedSnapshot
    prune      what latest.json names no longer is deleted in the background, as well as it goes

Several nodes may publish for one partition at once: a leader that does not know yet that it was
deposed, or an operator's command beside a periodic one. So `latest.json` changes by
compare-and-swap only, and never to an older position. A node that loses the race reads the file
again. If the other snapshot is at least as new, it removes its own upload and reports the other
snapshot.

Invariants
 1. At any moment, also after a crash, `latest.json` is absent or names complete snapshots only.
 2. The newest position never falls.
 3. `latest.json` of another cluster, or one that cannot be read, is never overwritten.
 4. Files are deleted only when it is certain that `latest.json` does not name their snapshot. If a
    put got no answer, it may have happened: then the files stay, and the next `publish` first
    announces that snapshot again. So failures leave at most one snapshot of a partition behind.
 5. A downloaded snapshot is returned only after the length and SHA-256 of each file were checked.
    If the newest snapshot is corrupted, the one before it is used; the log and the result name
    both.

Memory: pieces of at most 2 MiB, for up to `TRANSFERS_MAX` files at a time, besides what the
store itself needs for parts. Digests are computed here, next to the source and the destination of
the files, so that they reveal errors of every proxy, disk and library in between.

Drives `runtime.ports.ObjectStore`; driven by the worker node's snapshot tasks and by processors
that start. All methods raise ObjectStoreUnavailable (retry) and ObjectStoreDenied (configuration).
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, replace
from random import Random
from typing import Final

import msgspec
import structlog

from restate_node.roles.worker.snapshots.errors import (
    ForeignSnapshot,
    NoSnapshot,
    SnapshotCorrupt,
    SnapshotError,
    SnapshotTooOld,
)
from restate_node.roles.worker.snapshots.results import (
    BadSnapshot,
    DownloadedSnapshot,
    ListedSnapshot,
    PublishedSnapshot,
)
from restate_node.roles.worker.snapshots.transfer import (
    NullTarget,
    SnapshotSource,
    SnapshotTarget,
    fetch_files,
    send_files,
)
from restate_node.runtime.ports import (
    Clock,
    IfAbsent,
    IfMatches,
    ObjectArchived,
    ObjectStore,
    ObjectStoreError,
    ObjectStoreUnavailable,
    PreconditionFailed,
    PutCondition,
    Unconditional,
)
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.types.archives.snapshots import (
    LATEST_FILE,
    METADATA_FILE,
    RETAINED_SNAPSHOTS_MAX,
    LatestSnapshot,
    RetainedSnapshot,
    SnapshotFile,
    SnapshotId,
    SnapshotMetadata,
    SnapshotOwner,
    parse_snapshot_path,
)
from restate_node.types.data_format import Format, UnsupportedFormat, objection
from restate_node.types.ids import LogId, PartitionId
from restate_node.types.log.offsets import INVALID_LSN, Lsn
from restate_node.types.partitions import KeyRange
from restate_node.types.texts.textual_ids import fingerprint_text
from restate_node.wire.snapshots import (
    decode_latest,
    decode_metadata,
    encode_latest,
    encode_metadata,
)
from restate_node.wire.storage_codec import CodecError

logger = structlog.get_logger(__name__)

PUBLISH_ATTEMPTS_MAX: Final = 16
"""How many races for `latest.json` may be lost before the caller is asked to try later."""
UNANSWERED_PUTS_MAX: Final = 3
DOWNLOAD_ROUNDS_MAX: Final = 3
"""How often a list is read again because snapshots of it were pruned meanwhile."""
ORPHANS_MAX: Final = 1_000
"""How many unknown snapshots one round of pruning removes."""
_RANDOM_BITS = 80


class RepositoryIdentity(msgspec.Struct, frozen=True):
    """The cluster that owns the snapshots, and the node that publishes them."""

    cluster_name: str
    cluster_fingerprint: int
    node_name: str


class RepositoryLayout(msgspec.Struct, frozen=True):
    """The prefix of all keys, and how many snapshots of a partition are kept."""

    prefix: str = ""
    num_retained: int = 1


@dataclass(frozen=True, slots=True)
class _StoredLatest:
    """`latest.json` as it was read."""

    latest: LatestSnapshot | None
    condition: PutCondition


@dataclass(slots=True)
class _UploadedSnapshot:
    """A complete snapshot that waits for its place in `latest.json`."""

    owner: SnapshotOwner
    snapshot: RetainedSnapshot
    size_bytes: int
    open_puts: int = 0
    """The number of puts that name this snapshot, and that the service has not refused."""


class SnapshotRepository:
    """The snapshots of one cluster."""

    def __init__(
        self,
        objects: ObjectStore,
        layout: RepositoryLayout,
        identity: RepositoryIdentity,
        *,
        clock: Clock,
        rng: Random,
        tasks: TaskCenter,
    ) -> None:
        assert layout.num_retained >= 1, "at least the newest snapshot is retained"
        self._objects = objects
        self._layout = layout
        self._identity = identity
        self._clock = clock
        self._rng = rng
        self._tasks = tasks
        self._in_doubt: dict[PartitionId, _UploadedSnapshot] = {}
        self._incomplete: dict[PartitionId, RetainedSnapshot] = {}
        """The newest snapshot of each partition in which `check_newest` has missed files."""
        self._undeleted: dict[tuple[PartitionId, str], str] = {}
        """Why a snapshot that nothing names could not be deleted, by partition and path."""

    def prune_failure(self, partition: PartitionId) -> str | None:
        """The error that has kept unneeded snapshot files from being deleted, or None."""
        return next((why for (of, _), why in self._undeleted.items() if of == partition), None)

    async def prune_again(self, partition: PartitionId) -> None:
        """Repeat the deletions that have failed, until one fails again."""
        for path in [path for of, path in self._undeleted if of == partition]:
            # Only for speed: a repository that fails would get a request for each snapshot.
            if not await self._prune(partition, path):
                return

    async def status(self, partition: PartitionId) -> LatestSnapshot | None:
        """The published snapshots, or None. Raises ForeignSnapshot, SnapshotCorrupt."""
        return (await self._read_latest(partition)).latest

    async def check_newest(self, partition: PartitionId) -> None:
        """Look for the files of the newest snapshot, without reading them. If one has vanished,
        the next `publish` replaces that snapshot, also at the same position.
        """
        if (latest := await self.status(partition)) is None:
            return
        above = self._key(partition, latest.newest.path, "")
        async with aclosing(self._objects.list_objects(above)) as listed:
            names = {row.key.removeprefix(above) async for row in listed}
        metadata = await self._manifest(partition, latest.newest)
        files = () if isinstance(metadata, str) else metadata.files
        if names >= {METADATA_FILE, *(file.name for file in files)}:
            self._incomplete.pop(partition, None)
        else:
            self._incomplete[partition] = latest.newest

    def is_incomplete(self, latest: LatestSnapshot) -> bool:
        """Whether `check_newest` has found files of the newest snapshot in `latest` to be
        missing.
        """
        return latest.newest == self._incomplete.get(latest.owner.partition_id)

    async def publish(
        self,
        partition: PartitionId,
        source: SnapshotSource,
        *,
        min_applied_lsn: Lsn,
        key_range: KeyRange,
        log_id: LogId,
        written: int = Format.FIRST,
    ) -> PublishedSnapshot:
        """Store a snapshot, unless the repository has an equally new snapshot.

        `written` is the newest format that its rows may have. Raises ForeignSnapshot and
        SnapshotCorrupt without writing anything.

        Cancelled or failed: `latest.json` is valid; uploaded files are removed where that is safe.
        """
        # Otherwise each unanswered put would leave another snapshot behind, until a sweep.
        # It precedes the read only for speed: a stale read could cause a needless upload.
        await self._settle_doubt(partition)
        stored = await self._read_latest(partition)
        if stored.latest is not None and not self._is_superseded(stored.latest, min_applied_lsn):
            return PublishedSnapshot(stored.latest.newest, False, stored.latest, 0)
        now = self._clock.unix_ms()
        snapshot = RetainedSnapshot(
            SnapshotId.create(now, self._rng.getrandbits(_RANDOM_BITS)), min_applied_lsn, now
        )
        owner = SnapshotOwner(
            cluster_name=self._identity.cluster_name,
            cluster_fingerprint=self._identity.cluster_fingerprint,
            partition_id=partition,
            log_id=log_id,
        )
        uploaded = await self._upload(owner, snapshot, key_range, written, source)
        return await self._announce(_UploadedSnapshot(owner, snapshot, uploaded))

    async def download(
        self, partition: PartitionId, target: SnapshotTarget, *, at_least: Lsn | None = None
    ) -> DownloadedSnapshot:
        """Fill `target` with the newest good snapshot that reaches `at_least`.

        Raises NoSnapshot, SnapshotTooOld, SnapshotCorrupt, ForeignSnapshot, UnsupportedFormat; then
        the target is empty again.
        """
        needed = INVALID_LSN if at_least is None else at_least
        bad: tuple[BadSnapshot, ...] = ()
        for _ in range(DOWNLOAD_ROUNDS_MAX):
            latest = await self._present_latest(partition)
            if latest.newest.min_applied_lsn < needed:
                raise SnapshotTooOld(latest.newest.min_applied_lsn, needed)
            result = await self._download_any(latest, target, needed)
            if isinstance(result, DownloadedSnapshot):
                return result
            bad = result
            # Only for speed: the same snapshots would fail again.
            if (await self._present_latest(partition)).retained == latest.retained:
                break
            # Another node pruned snapshots during the download: the missing files may be theirs.
        raise SnapshotCorrupt(partition, tuple(f"{b.snapshot.path}: {b.reason}" for b in bad))

    async def list_snapshots(self, partition: PartitionId) -> tuple[ListedSnapshot, ...]:
        """Every retained snapshot with its manifest, newest first."""
        retained = await self._retained(partition)
        return tuple([await self._listed(partition, known) for known in retained])

    async def verify(
        self, partition: PartitionId, snapshot: SnapshotId, target: NullTarget
    ) -> ListedSnapshot | None:
        """Read every byte of a snapshot; `problem` is None if it is good. Returns None if the
        snapshot is not retained (any more): its files may be being deleted.
        """
        retained = {known.snapshot_id: known for known in await self._retained(partition)}
        if snapshot not in retained:
            return None
        row = await self._listed(partition, retained[snapshot])
        if row.metadata is not None:
            directory, files = self._key(partition, row.snapshot.path), row.metadata.files
            problems = await self._fetch(directory, files, target, to_the_end=True)
            row = replace(row, problem="; ".join(problems) or None)
        was_pruned = row.problem is not None and row.snapshot not in await self._retained(partition)
        return None if was_pruned else row

    # -- publishing

    async def _upload(
        self,
        owner: SnapshotOwner,
        snapshot: RetainedSnapshot,
        key_range: KeyRange,
        written: int,
        source: SnapshotSource,
    ) -> int:
        """Upload the files, then the manifest. Returns the size of the files in bytes."""
        directory = self._key(owner.partition_id, snapshot.path)
        try:
            files = await send_files(self._objects, directory, source)
            metadata = SnapshotMetadata(
                owner=owner,
                node_name=self._identity.node_name,
                snapshot=snapshot,
                key_range=key_range,
                files=files,
                format=written,
            )
            content = encode_metadata(metadata)
            await self._objects.put(f"{directory}/{METADATA_FILE}", content, Unconditional())
        except BaseException:
            # `latest.json` never named them, so they can go (invariant 4).
            self._prune_later(owner.partition_id, (snapshot,))
            raise
        return metadata.size_bytes

    async def _settle_doubt(self, partition: PartitionId) -> None:
        """Finish publishing a snapshot whose write of `latest.json` got no answer.

        It is dropped if its manifest is gone.
        """
        if (uploaded := self._in_doubt.get(partition)) is None:
            return
        # A sweep may have deleted its files, and `latest.json` must name no such snapshot.
        if isinstance(await self._manifest(partition, uploaded.snapshot), SnapshotMetadata):
            await self._announce(uploaded)
        self._in_doubt.pop(partition, None)

    async def _announce(self, uploaded: _UploadedSnapshot) -> PublishedSnapshot:
        """Add the snapshot to `latest.json`. After a failure, delete it if that is safe."""
        partition = uploaded.owner.partition_id
        try:
            return await self._race(uploaded)
        except BaseException:
            # An unanswered put may still take effect, and then name the deleted files.
            if uploaded.open_puts:
                self._in_doubt[partition] = uploaded
            else:
                self._prune_later(partition, (uploaded.snapshot,))
            raise

    async def _race(self, uploaded: _UploadedSnapshot) -> PublishedSnapshot:
        """Retry compare-and-swap on `latest.json` until it names this snapshot or one as new."""
        owner, snapshot, partition = uploaded.owner, uploaded.snapshot, uploaded.owner.partition_id
        failures: list[ObjectStoreError] = []
        while True:
            # A refused put may have met its own first attempt. Only this read rules that out.
            stored = await self._read_latest(partition)
            done = self._settled(stored.latest, snapshot, partition, uploaded.size_bytes)
            if done is not None:
                return done
            if failures and not isinstance(failures[-1], ObjectStoreUnavailable):
                uploaded.open_puts -= 1
            if _is_hopeless(failures):
                raise failures[-1]
            known = () if stored.latest is None else stored.latest.retained
            usable = (old for old in known if old != self._incomplete.get(partition))
            kept = (snapshot, *usable)[: min(self._layout.num_retained, RETAINED_SNAPSHOTS_MAX)]
            latest = LatestSnapshot(owner=owner, node_name=self._identity.node_name, retained=kept)
            uploaded.open_puts += 1
            if (failure := await self._swap(partition, latest, stored.condition)) is None:
                self._evict(partition, tuple(old for old in known if old not in kept))
                return PublishedSnapshot(snapshot, True, latest, uploaded.size_bytes)
            failures.append(failure)

    def _is_superseded(self, latest: LatestSnapshot, by: Lsn) -> bool:
        newest = latest.newest.min_applied_lsn
        return newest < by or (newest == by and self.is_incomplete(latest))

    def _settled(
        self,
        latest: LatestSnapshot | None,
        snapshot: RetainedSnapshot,
        partition: PartitionId,
        uploaded_bytes: int,
    ) -> PublishedSnapshot | None:
        """The result of publishing if `latest` has this snapshot or a newer one; otherwise None."""
        if latest is None:
            return None
        if snapshot in latest.retained:  # a former put happened, only its answer was lost
            return PublishedSnapshot(snapshot, True, latest, uploaded_bytes)
        if self._is_superseded(latest, snapshot.min_applied_lsn):
            return None
        # The precondition of our earlier puts no longer holds, so none can still succeed.
        self._prune_later(partition, (snapshot,))
        return PublishedSnapshot(latest.newest, False, latest, uploaded_bytes)

    async def _swap(
        self, partition: PartitionId, latest: LatestSnapshot, condition: PutCondition
    ) -> ObjectStoreError | None:
        """Replace `latest.json`. After a failure, the caller must read it again."""
        key = self._key(partition, LATEST_FILE)
        try:
            await self._objects.put(key, encode_latest(latest), condition)
        except ObjectStoreError as error:
            logger.info(
                "snapshot pointer not replaced; reading it again", key=key, reason=str(error)
            )
            return error
        return None

    # -- downloading

    async def _download_any(
        self, latest: LatestSnapshot, target: SnapshotTarget, needed: Lsn
    ) -> DownloadedSnapshot | tuple[BadSnapshot, ...]:
        """Download the newest intact snapshot that reaches `needed`, or return all problems."""
        bad: list[BadSnapshot] = []
        for snapshot in latest.retained:
            if snapshot.min_applied_lsn < needed:
                bad.append(BadSnapshot(snapshot, f"is older than the LSN {needed} that is needed"))
                continue
            await target.clear()
            try:
                metadata = await self._download(latest.owner.partition_id, snapshot, target)
            except BaseException:
                await target.clear()
                raise
            if isinstance(metadata, SnapshotMetadata):
                return DownloadedSnapshot(metadata, tuple(bad))
            bad.append(BadSnapshot(snapshot, metadata))
            logger.warning(
                "snapshot damaged; trying the previous one",
                partition=latest.owner.partition_id,
                snapshot=str(snapshot.snapshot_id),
                min_applied_lsn=snapshot.min_applied_lsn,
                reason=metadata,
            )
        await target.clear()
        return tuple(bad)

    async def _download(
        self, partition: PartitionId, snapshot: RetainedSnapshot, target: SnapshotTarget
    ) -> SnapshotMetadata | str:
        """Download a snapshot's files. Returns its manifest, or a text that says what is wrong."""
        metadata = await self._manifest(partition, snapshot)
        if isinstance(metadata, str):
            return metadata
        # An older snapshot is no way out: the log goes on in the newer format.
        if (reason := objection(metadata.format)) is not None:
            raise UnsupportedFormat(
                f"the snapshot {snapshot.path} of partition {partition} has {reason}"
            )
        directory = self._key(partition, snapshot.path)
        problems = await self._fetch(directory, metadata.files, target, to_the_end=False)
        return "; ".join(problems) if problems else metadata

    async def _fetch(
        self,
        directory: str,
        files: Sequence[SnapshotFile],
        target: SnapshotTarget,
        *,
        to_the_end: bool,
    ) -> tuple[str, ...]:
        try:
            return await fetch_files(self._objects, directory, files, target, to_the_end=to_the_end)
        except ObjectArchived as error:
            return (str(error),)

    async def _manifest(
        self, partition: PartitionId, snapshot: RetainedSnapshot
    ) -> SnapshotMetadata | str:
        """The manifest of a snapshot, or what is wrong with it."""
        try:
            stored = await self._objects.get(self._key(partition, snapshot.path, METADATA_FILE))
        except (ObjectArchived, ValueError) as error:
            return str(error)
        if stored is None:
            return f"{METADATA_FILE} is missing"
        try:
            metadata = decode_metadata(stored.content)
        except CodecError as error:
            return f"{METADATA_FILE}: {error}"
        if metadata.owner.partition_id != partition or not self._is_ours(metadata.owner):
            return f"{METADATA_FILE} belongs to {_owner_text(metadata.owner)}"
        found = metadata.snapshot
        # The digests of a copied snapshot match, but its rows are those of another position.
        if found.path != snapshot.path:
            return f"{METADATA_FILE} is that of {found.path}"
        return metadata

    async def _listed(self, partition: PartitionId, snapshot: RetainedSnapshot) -> ListedSnapshot:
        metadata = await self._manifest(partition, snapshot)
        if isinstance(metadata, str):
            return ListedSnapshot(snapshot, None, metadata)
        return ListedSnapshot(snapshot, metadata)

    async def _retained(self, partition: PartitionId) -> tuple[RetainedSnapshot, ...]:
        latest = await self.status(partition)
        return () if latest is None else latest.retained

    # -- latest.json

    async def _present_latest(self, partition: PartitionId) -> LatestSnapshot:
        stored = await self._read_latest(partition)
        if stored.latest is None:
            raise NoSnapshot(partition)
        return stored.latest

    async def _read_latest(self, partition: PartitionId) -> _StoredLatest:
        """Read and validate `latest.json`. Also returns the precondition for replacing it."""
        key = self._key(partition, LATEST_FILE)
        try:
            stored = await self._objects.get(key)
        except ValueError as error:  # It is too large.
            raise SnapshotCorrupt(partition, (str(error),)) from error
        if stored is None:
            return _StoredLatest(None, IfAbsent())
        try:
            latest = decode_latest(stored.content)
        except CodecError as error:
            raise SnapshotCorrupt(partition, (f"{key}: {error}",)) from error
        if not self._is_ours(latest.owner):
            ours = f"cluster {self._identity.cluster_name!r}"
            ours += f" ({fingerprint_text(self._identity.cluster_fingerprint)})"
            raise ForeignSnapshot(partition, _owner_text(latest.owner), ours)
        # The log would be trimmed up to the position of another partition's snapshot.
        if latest.owner.partition_id != partition:
            raise SnapshotCorrupt(partition, (f"{key}: is of {_owner_text(latest.owner)}",))
        return _StoredLatest(latest, IfMatches(stored.etag))

    def _is_ours(self, owner: SnapshotOwner) -> bool:
        fingerprint = owner.cluster_fingerprint
        return owner.cluster_name == self._identity.cluster_name and (
            fingerprint is None or fingerprint == self._identity.cluster_fingerprint
        )

    # -- pruning

    def _evict(self, partition: PartitionId, evicted: tuple[RetainedSnapshot, ...]) -> None:
        self._prune_later(partition, evicted)
        name = f"sweep snapshots of partition {partition}"
        self._tasks.spawn(TaskKind.BACKGROUND, name, self._sweep(partition))

    def _prune_later(self, partition: PartitionId, snapshots: tuple[RetainedSnapshot, ...]) -> None:
        for snapshot in snapshots:
            name = f"prune {snapshot.snapshot_id} of partition {partition}"
            self._tasks.spawn(TaskKind.BACKGROUND, name, self._prune(partition, snapshot.path))

    async def _prune(self, partition: PartitionId, path: str) -> bool:
        """Remove a snapshot, its manifest first: without one, the rest cannot pass for complete."""
        directory = self._key(partition, path)
        try:
            await self._objects.delete(f"{directory}/{METADATA_FILE}")
            async with aclosing(self._objects.list_objects(f"{directory}/")) as listed:
                keys = [row.key async for row in listed]
            for key in keys:
                await self._objects.delete(key)
        except ObjectStoreError as error:
            logger.info("old snapshot not deleted yet", path=directory, reason=str(error))
            if len(self._undeleted) < ORPHANS_MAX:  # A later sweep finds the others.
                self._undeleted[partition, path] = f"old snapshots are not deleted: {error}"
            return False
        self._undeleted.pop((partition, path), None)
        return True

    async def _sweep(self, partition: PartitionId) -> None:
        """Remove the leftovers of crashed nodes. A snapshot that is newer than all known ones may
        still be uploading; older ones are never announced (`_settled`).
        """
        try:
            paths = await self._paths(partition)
            latest = await self.status(partition)
        except (ObjectStoreError, SnapshotError) as error:
            logger.info("deletion of old snapshots failed", partition=partition, reason=str(error))
            return
        if latest is None:
            return
        unknown = sorted(paths - {snapshot.path for snapshot in latest.retained})
        for path in unknown[:ORPHANS_MAX]:
            if parse_snapshot_path(path)[0] <= latest.newest.min_applied_lsn:
                await self._prune(partition, path)

    async def _paths(self, partition: PartitionId) -> set[str]:
        """The directories of snapshots that are there, known or not."""
        above = self._key(partition, "")
        paths: set[str] = set()
        async with aclosing(self._objects.list_objects(above)) as listed:
            async for row in listed:
                path = row.key.removeprefix(above).split("/")[0]
                with suppress(ValueError):
                    parse_snapshot_path(path)
                    paths.add(path)
        return paths

    def _key(self, partition: PartitionId, *below: str) -> str:
        prefix = (self._layout.prefix,) if self._layout.prefix else ()
        return "/".join((*prefix, str(partition), *below))


def _is_hopeless(failures: list[ObjectStoreError]) -> bool:
    """Whether a publisher gives up after these failed puts of `latest.json`."""
    races = sum(isinstance(failure, PreconditionFailed) for failure in failures)
    unanswered = sum(isinstance(failure, ObjectStoreUnavailable) for failure in failures)
    is_refused = len(failures) > races + unanswered
    return is_refused or races >= PUBLISH_ATTEMPTS_MAX or unanswered >= UNANSWERED_PUTS_MAX


def _owner_text(owner: SnapshotOwner) -> str:
    fingerprint = owner.cluster_fingerprint
    mark = "" if fingerprint is None else f" ({fingerprint_text(fingerprint)})"
    return f"partition {owner.partition_id} of cluster {owner.cluster_name!r}{mark}"

"""Makes the stores and the metadata of a new cluster from a backup. It changes nothing but its own
directory; `node.start.restore` founds the cluster.

    catalog ─▶ full backup ─▶ cut ─▶ stores at the cut ─▶ [split] ─▶ schema and rules of that time
                    ▲           │ a store is corrupted
                    └─ earlier ─┘
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import AsyncExitStack, aclosing
from dataclasses import dataclass, field

import msgspec

from restate_node.protocol.backup.cut_bounds import CutBounds, versions_from
from restate_node.protocol.backup.pending_work import add_pending_work
from restate_node.protocol.backup.recovery_windows import BaseBackup, Catalog, advice_to_stop_at
from restate_node.protocol.backup.split import children_of
from restate_node.protocol.partition.rows import tables
from restate_node.roles.worker.backup.archive import Archive, ClusterArchive, number_in
from restate_node.roles.worker.backup.catalog import future_warnings
from restate_node.roles.worker.backup.offline_store import OfflineStore, opened
from restate_node.roles.worker.backup.reconstruction import StoreRebuilder
from restate_node.roles.worker.backup.repartitioning import deliver_outboxes, divide
from restate_node.roles.worker.backup.workspace import Workspace
from restate_node.runtime.cooperative import run_steps
from restate_node.types.archives.backups import (
    BackupError,
    CorruptBackup,
    MetadataVersion,
    history_name,
)
from restate_node.types.execution.schema import Schema
from restate_node.types.ids import PartitionId
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.backups import PendingWork, RestoreSpec
from restate_node.types.messages.comparisons import RowHashes
from restate_node.types.partitions import PARTITIONS_MAX, Partition
from restate_node.types.texts.time_parsing import moment_text
from restate_node.wire.schema import ServiceCache, decode_schema_in_steps
from restate_node.wire.storage_codec import CodecError


class RestoredStore(msgspec.Struct, frozen=True):
    """A closed store. The log of its partition begins after `applied`."""

    partition: Partition
    path: str
    applied: Lsn


@dataclass(slots=True)
class RestoreResult:
    """The restored stores and metadata with which a new cluster begins."""

    base: BaseBackup
    at_ms: int
    records: int = 0
    stores: list[RestoredStore] = field(default_factory=list[RestoredStore])
    schema: bytes | None = None
    rule_book: bytes | None = None
    stream_signing_key: bytes | None = None
    outlook: PendingWork = field(default_factory=PendingWork)
    rows: int = 0
    """The number of rows in the full backup. All were read."""
    hashes: dict[PartitionId, RowHashes] = field(default_factory=dict[PartitionId, RowHashes])
    damages: list[str] = field(default_factory=list[str])
    """Descriptions of the corrupted files that the restore has met, but did not need."""
    warnings: list[str] = field(default_factory=list[str])


async def restore(
    archive: Archive,
    catalog: Catalog,
    order: RestoreSpec,
    workspace: Workspace,
    now_ms: int,
    marks: Mapping[PartitionId, Lsn] | None = None,
) -> RestoreResult:
    """Rebuild the stores of all partitions in the workspace. `marks` are those of `StoreRebuilder`.
    Raises `workspace.FAILURES`.
    """
    passed_over: list[str] = []
    for base in bases_for(catalog, order):
        factor = _factor(len(base.full.stores), order.partitions)
        await workspace.disk.discard(workspace.path)
        check_space(workspace, base, factor)
        history = archive.history(base.full.fingerprint)
        window = CutBounds(catalog, base, order.to_ms, now_ms)
        try:
            restored = await _RestoreAttempt(history, window, workspace, now_ms).run(factor, marks)
        except CorruptBackup as damage:
            passed_over.append(str(damage))
            continue
        restored.damages[:0] = [f"an earlier full backup was used: {one}" for one in passed_over]
        restored.warnings += _warnings(catalog, order, restored, now_ms)
        return restored
    raise BackupError(f"{passed_over[0]}; no earlier full backup can replace it")


def bases_for(catalog: Catalog, order: RestoreSpec) -> list[BaseBackup]:
    """The full backups from which the requested restore can start, best first.

    Raises BackupError.
    """
    bases = catalog.bases_for(order.to_ms)
    if order.history not in (None, found := history_name(bases[0].full.fingerprint)):
        raise BackupError(f"history {order.history} cannot restore that time, but {found} can")
    return bases


def check_space(workspace: Workspace, base: BaseBackup, factor: int = 1) -> None:
    """Raise RestoreRefused unless the disk has room for the restore.

    The restore needs room for the stores, and twice for the records: in the spool and in the
    stores.
    """
    largest_bytes = max(copy.size_bytes for copy in base.full.stores) if factor > 1 else 0
    workspace.check_space(base.full.size_bytes + largest_bytes + 2 * base.record_bytes)


def _warnings(
    catalog: Catalog, order: RestoreSpec, restored: RestoreResult, now_ms: int
) -> list[str]:
    warnings = [f"a full backup was ignored: {one}" for one in catalog.damaged_fulls]
    if catalog.damaged_claim is not None:
        warnings.append(f"a damaged file was not needed: {catalog.damaged_claim}")
    head = catalog.heads.get(restored.base.full.fingerprint)
    if order.to_ms is None and head != restored.base.end:
        warnings.append("the cluster ran longer, but no full backup followed its gap")
    for name, at_ms in catalog.later_histories(restored.base, restored.at_ms).items():
        warnings.append(
            f"another history goes on until {moment_text(at_ms)}: to restore that one instead, "
            f"add --history {name}"
        )
    return warnings + future_warnings(restored.at_ms, now_ms)


def _factor(former: int, wanted: int | None) -> int:
    if wanted is not None and (wanted % former or not former <= wanted <= PARTITIONS_MAX):
        raise BackupError(
            f"the backup has {former} partitions, so it cannot be restored to {wanted}: choose a "
            f"multiple of {former}"
        )
    return (wanted or former) // former


class _RestoreAttempt:
    """An attempt to restore from one full backup."""

    def __init__(
        self, history: ClusterArchive, window: CutBounds, workspace: Workspace, now_ms: int
    ) -> None:
        self._history = history
        self._window = window
        self._workspace = workspace
        self._now_ms = now_ms
        self._result = RestoreResult(window.base, window.at_ms or window.base.newest_ms)

    async def run(self, factor: int, marks: Mapping[PartitionId, Lsn] | None) -> RestoreResult:
        result, window = self._result, self._window
        async with aclosing(
            StoreRebuilder(self._history, window, self._workspace, marks)
        ) as former:
            await self._reach(former, await former.find_cut(keeps_stores=True))
        if factor > 1:
            await self._split(former, factor)
        await self._choose_schema(window, former.named)
        rule_book, _ = versions_from(window.rule_books.values(), window.at_ms)
        if rule_book is not None:
            result.rule_book = await self._read_version(rule_book)
        result.stream_signing_key = window.base.end.stream_signing_key
        result.records, result.rows, result.hashes = former.records, former.rows, former.hashes
        result.damages += [f"a damaged file was not needed: {one}" for one in former.spool.damages]
        return result

    # ------------------------------------------------------------ stores

    async def _reach(self, former: StoreRebuilder, cut: dict[PartitionId, Lsn]) -> None:
        workspace = self._workspace
        workspace.progress.begin("reaching the cut", len(cut))
        for number, partition in former.table.partitions.items():
            async with opened(workspace.disk, former.path_of(number), partition) as offline:
                await former.reach_cut(offline, cut[number])
                await offline.commit()
                offline.rows.put(tables.without_former_cluster(number))
                await self._finish(offline, former.path_of(number))
            workspace.progress.done += 1

    async def _finish(self, offline: OfflineStore, path: str) -> None:
        await offline.commit()
        await run_steps(add_pending_work(self._result.outlook, offline.rows, self._now_ms))
        self._result.stores.append(RestoredStore(offline.partition, path, offline.applied))

    async def _split(self, former: StoreRebuilder, factor: int) -> None:
        disk, progress = self._workspace.disk, self._workspace.progress
        parents, self._result.stores = self._result.stores, []
        self._result.outlook = PendingWork()
        progress.begin("splitting partitions", len(parents))
        async with AsyncExitStack() as stack:
            stores = await self._open_all(stack, ((one.partition, one.path) for one in parents))
            await deliver_outboxes(former.table, stores)
        for parent in parents:
            paths = {
                child: f"{self._workspace.path}/children/{child.id}"
                for child in children_of(parent.partition, factor)
            }
            async with AsyncExitStack() as stack:
                source = await stack.enter_async_context(
                    opened(disk, parent.path, parent.partition)
                )
                children = await self._open_all(stack, paths.items())
                await divide(source, children)
                for child in children.values():
                    await self._finish(child, paths[child.partition])
            await disk.discard(parent.path)
            progress.done += 1

    async def _open_all(
        self, stack: AsyncExitStack, paths: Iterable[tuple[Partition, str]]
    ) -> dict[PartitionId, OfflineStore]:
        stores: dict[PartitionId, OfflineStore] = {}
        for partition, path in paths:
            opening = opened(self._workspace.disk, path, partition)
            stores[partition.id] = await stack.enter_async_context(opening)
            await asyncio.sleep(0)
        return stores

    # ------------------------------------------------------------ schema and rules

    async def _choose_schema(self, window: CutBounds, named: set[str]) -> None:
        """Choose the schema for the restored time.

        The uploader learns of a schema version a moment after other nodes. So a later version is
        taken if records before the cut already name its deployments or services.
        """
        current, later = versions_from(window.schemas.values(), window.at_ms)
        missing = set(named)
        for version in [*filter(None, [current]), *later]:
            if version is not current and not missing:
                return
            blob = await self._read_version(version)
            schema = await _decoded(blob)
            names = {*schema.deployments, *schema.service_names()}
            if version is current or names & missing:
                self._result.schema, missing = blob, missing - names
                self._result.outlook.deployments = len(schema.deployments)

    async def _read_version(self, version: MetadataVersion) -> bytes:
        try:
            return await self._history.read_file("metadata", version.file)
        except CorruptBackup as damage:
            if (number_in("metadata", version.file.name) or 0) <= self._result.base.full.last:
                raise
            # It is newer than the full backup, so an earlier one would need the same file.
            raise BackupError(f"{damage}; {advice_to_stop_at(version.since_ms - 1)}") from None


async def _decoded(blob: bytes) -> Schema:
    try:
        return await run_steps(decode_schema_in_steps(blob, ServiceCache()))
    except CodecError as error:
        raise BackupError(f"the schema in the backup cannot be read: {error}") from None

"""Takes a full backup.

    last increment ─▶ each leader copies its store ─▶ a whole increment ─▶ another ─▶ manifest

The stores are copied at different moments. The records up to the first whole increment after them
bring them to a consistent cut. The next one makes sure that the series reaches the time that the
manifest names.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.roles.worker.backup.archive import ClusterArchive, number_text
from restate_node.roles.worker.backup.context import BackupContext
from restate_node.roles.worker.snapshots.transfer import side_by_side
from restate_node.runtime.ports import ObjectStoreError
from restate_node.types.archives.backups import (
    BackupError,
    FullBackup,
    Increment,
    Progress,
    StoreCheckpoint,
)
from restate_node.types.messages.backups import CopyStore, StoreCopied
from restate_node.types.messages.fabric import RpcCode
from restate_node.types.partitions import Partition

COPIES_AT_ONCE_MAX: Final = 16


async def take_full_backup(
    context: BackupContext,
    upload_all: Callable[[], Awaitable[Increment]],
    progress: Progress,
    is_extra: bool,
) -> FullBackup:
    """Copy all partitions to the archive. Raises BackupError, ObjectStoreError.

    `upload_all` must return a complete increment that began after it was called. The next expiry
    deletes the files of a cancelled backup.
    """
    before = await upload_all()
    name = f"{number_text(before.number + 1)}-{context.worker.rng.getrandbits(32):08x}"
    try:
        stores = await _copy_stores(context, name, before, progress)
        last = await upload_all()
        # Across a gap in the records, no restore could bring the stores to a consistent cut.
        if (await upload_all()).series != before.series:
            raise BackupError("a log was trimmed before its upload, while the stores were copied")
        await _check_files(context.history, name, stores)
    except (BackupError, ObjectStoreError):
        await _delete_files(context.history, name)
        raise
    full = FullBackup(
        fingerprint=last.fingerprint,
        name=name,
        series=last.series,
        first=before.number + 1,
        last=last.number,
        at_ms=last.written_ms,
        copies=context.cache.logs.value.configuration.replication.copies,
        stores=stores,
        is_extra=is_extra,
    )
    # Last of all: with a manifest, the backup counts, and an expiry may delete the one before it.
    await context.history.write_full(full)
    return full


async def _copy_stores(
    context: BackupContext, name: str, before: Increment, progress: Progress
) -> tuple[StoreCheckpoint, ...]:
    partitions = list(context.cache.partition_table.value.partitions.values())
    progress.begin("copying partitions", len(partitions))
    copies: list[StoreCheckpoint] = []

    async def copy(partition: Partition) -> None:
        request = CopyStore(partition.id, name, before.positions[partition.id].lsn)
        key, answer = partition.key_range.start, StoreCopied(None)
        try:
            while answer.copy is None:
                answer = await context.calls.call(key, lambda _: request, StoreCopied)
        except LeaderTimeout as error:
            is_unset = error.code is RpcCode.UNKNOWN_METHOD
            reason = "set backup.destination on every node" if is_unset else error
            raise BackupError(f"partition {partition.id} was not copied: {reason}") from None
        copies.append(answer.copy)
        progress.done += 1

    await side_by_side(partitions, copy, COPIES_AT_ONCE_MAX)
    return tuple(sorted(copies, key=lambda copy: copy.partition))


async def _check_files(
    history: ClusterArchive, name: str, stores: tuple[StoreCheckpoint, ...]
) -> None:
    """Check that the stores' files are in the archive.

    Leaders may write to another bucket than this node, or an expiry may have come between.
    """
    present = {file.key: file.size_bytes async for file in history.names("stores", f"{name}/")}
    for store in stores:
        if any(present.get(f"{store.directory}/{f.name}") != f.size_bytes for f in store.files):
            raise BackupError(
                f"the files of partition {store.partition} have not arrived: all nodes must "
                "share one backup.destination"
            )


async def _delete_files(history: ClusterArchive, name: str) -> None:
    with suppress(ObjectStoreError):
        files = [file.key async for file in history.names("stores", f"{name}/")]
        await side_by_side(files, lambda file: history.delete("stores", file))

"""Provisions a cluster from a backup, on the node that an operator has asked.

    restore/  stores at the cut ─▶ founding plan ─▶ found, on hold ─▶ db/, metadata ─▶ roles start
              └────── may be interrupted ──────┘                      └ repeated after a crash ┘

The founder is the first replica of each partition, and each log begins after its store. So other
replicas meet a trim gap, and get the store from a peer, as in any cluster that grows. The partition
table is written last, and all other nodes wait for it: none of them sees half a cluster.

A new node also objects to provisioning an empty cluster while its destination has a backup of the
same name, or cannot be read.
"""

from __future__ import annotations

import asyncio
from contextlib import aclosing, suppress
from dataclasses import replace
from typing import Final

import msgspec
import structlog

from restate_node.cluster.formation import RestoreOrigin
from restate_node.cluster.metadata.errors import MetadataError
from restate_node.node.context import NodeContext
from restate_node.node.start.join import BootError, default_configuration, write_first
from restate_node.protocol.access.logouts import Logouts
from restate_node.protocol.backup.initial_metadata import (
    first_epoch,
    first_logs_after,
    replication_for,
)
from restate_node.protocol.controller.default_replication import ONE_COPY
from restate_node.roles.worker.backup.archive import ARCHIVE_FAILURES, Archive
from restate_node.roles.worker.backup.catalog import find_catalog
from restate_node.roles.worker.backup.restore import RestoreResult, bases_for, restore
from restate_node.roles.worker.backup.workspace import FAILURES, Workspace
from restate_node.roles.worker.replica.partition_store import store_path
from restate_node.roles.worker.store_jobs import StoreJobPool
from restate_node.runtime.ports import StoreError
from restate_node.runtime.task_center import TaskKind
from restate_node.types.archives.backups import BackupError, Progress, history_name
from restate_node.types.cluster.cluster_configuration import ClusterConfiguration
from restate_node.types.ids import PartitionId, PlainNodeId
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.backups import RestoreRecord, RestoreSpec, RestoreSummary
from restate_node.types.nodes import Role
from restate_node.types.partitions import FIRST_VERSION, PartitionTable
from restate_node.types.texts.time_parsing import moment_text, parse_moment_ms
from restate_node.wire import metadata_keys
from restate_node.wire.logs import encode_logs
from restate_node.wire.partitions import encode_epoch_metadata, encode_partition_table
from restate_node.wire.storage_codec import decode_shape, encode_shape

logger = structlog.get_logger(__name__)

DIRECTORY: Final = "restore"
PLAN_FILE: Final = f"{DIRECTORY}/founding"
POLL_S: Final = 2.0
NODES_POLL_S: Final = 0.1
NODES_POLLS_MAX: Final = 100
HAS_CLUSTER: Final = (
    "this node belongs to a cluster, and nothing was changed: restore to nodes with empty data "
    "directories that have not provisioned one (--auto-provision=false)"
)


class AlreadyProvisioned(BackupError):
    """This node, or a node that it knows, already belongs to a cluster."""


class PendingRestore(msgspec.Struct, frozen=True):
    """The steps of a restore that remain once the cluster with this fingerprint exists."""

    fingerprint: int
    stores: dict[PartitionId, str]
    objects: list[tuple[str, bytes]]
    """The objects to write to the metadata store, in this order."""


class Restorer:
    """Provisions a cluster from a backup, on this node."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._is_busy = False

    # ------------------------------------------------------------ before the node has joined

    def begin(self) -> asyncio.Task[None] | None:
        """On a new node, start the restore or the backup check that the options request.

        The caller cancels the returned task when the node has joined.
        """
        node = self._node
        if node.options.restore_from is not None and node.belongs_to_cluster():
            logger.info("restore-from ignored", reason="this node belongs to a cluster")
        url = node.options.restore_from or node.options.backup.destination
        if url is None or node.belongs_to_cluster():
            return None
        node.forming.objection = f"the backup at {url} is being read"
        work = self._restore_at_start(url) if node.options.restore_from else self._guard(url)
        return node.tasks.spawn(TaskKind.BOOT, "backup of a new node", work)

    async def _guard(self, url: str) -> None:
        while True:
            try:
                async with aclosing(self._archive(url)) as archive:
                    claim = (await archive.claim()).claim
                has_backup = (
                    claim is not None and claim.cluster_name == self._node.options.cluster_name
                )
                objection = _how_to_go_on(url) if has_backup else None
            except ARCHIVE_FAILURES as error:
                objection = (
                    f"{url} may have a backup of this cluster, and cannot be read: {error}. To "
                    "start an empty cluster all the same, run `restatectl provision`"
                )
            self._node.forming.objection = objection
            if objection is None:
                return
            await asyncio.sleep(POLL_S)

    async def _restore_at_start(self, url: str) -> None:
        node, time = self._node, self._node.options.restore_to_time
        to_ms = None if time is None else parse_moment_ms(time, node.ports.clock.unix_ms())
        progress = Progress()
        telling = node.tasks.spawn(TaskKind.BACKGROUND, "restore progress", _log(progress))
        try:
            await self.restore(RestoreSpec(url, to_ms), progress)
        except AlreadyProvisioned as error:
            node.forming.objection = str(error)  # It is logged if the node cannot join.
        except FAILURES as error:
            if not node.belongs_to_cluster():
                raise BootError(f"the backup was not restored: {error}") from None
        finally:
            telling.cancel()

    # ------------------------------------------------------------ the restore

    async def restore(self, order: RestoreSpec, progress: Progress) -> RestoreSummary:
        """Restore the backup, and return when the cluster is provisioned. Raises FAILURES.

        If cancelled before the cluster is provisioned, it leaves the node as it was.
        """
        node = self._node
        if node.belongs_to_cluster() or node.forming.is_founding:
            return await self._former_summary(order)
        self._check_node()
        self._is_busy = node.forming.is_restoring = True
        ports = node.ports
        jobs = StoreJobPool(ports.disk, ports.start_job_process, ports.replays_max)
        try:
            return await self._restore(order, Workspace(ports.disk, DIRECTORY, progress, jobs))
        finally:
            try:
                await jobs.end_idle()
                if not node.forming.is_founding:
                    with suppress(StoreError):  # The next restore or start removes it.
                        await node.ports.disk.discard(DIRECTORY)
            finally:
                self._is_busy = node.forming.is_restoring = False

    def _check_node(self) -> None:
        node = self._node
        if not (node.has_role(Role.WORKER) and node.has_role(Role.METADATA_SERVER)):
            raise BackupError("a restore needs a node with the roles worker and metadata-server")
        if self._is_busy or node.belongs_to_cluster() is None:
            raise BackupError("this node is starting, or runs another restore: try again later")
        has_peers = node.forming.nodes_known > 1 or node.options.members != 1
        if has_peers and not node.options.worker.snapshots.from_peers:
            raise BackupError("a restore needs worker.snapshots.from-peers, to copy the stores")

    def _obstacle(self) -> str | None:
        """The error if another node already belongs to a cluster, otherwise None."""
        return None if self._node.belongs_to_cluster() else self._node.forming.living_cluster()

    async def _restore(self, order: RestoreSpec, workspace: Workspace) -> RestoreSummary:
        node, clock = self._node, self._node.ports.clock
        async with aclosing(self._archive(order.source)) as archive:
            catalog = await find_catalog(archive, history=order.history)
            copies = bases_for(catalog, order)[0].full.copies
            wanted = await self._wait_for_nodes(order, copies)
            if (obstacle := self._obstacle()) and not order.is_dry_run:
                raise AlreadyProvisioned(obstacle)  # Before the replay, which may take hours.
            restored = await restore(archive, catalog, order, workspace, clock.unix_ms())
        if obstacle:
            restored.warnings.append(obstacle)
        nodes = node.forming.nodes_known
        configured = node.options.default_replication or ONE_COPY
        replication = wanted or replication_for(configured, copies, nodes)
        if replication.copies < copies:
            restored.warnings.append(f"the former cluster had {copies} copies of its data")
        summary = RestoreSummary(
            order=order,
            cluster_name=catalog.claim.cluster_name,
            restored_ms=restored.at_ms,
            full_backup=restored.base.full.name,
            records=restored.records,
            former_partitions=len(restored.base.full.stores),
            partitions=len(restored.stores),
            replication=str(replication),
            outlook=restored.outlook,
            warnings=[*restored.damages, *restored.warnings],
            held_since_ms=clock.unix_ms(),
            history=history_name(restored.base.full.fingerprint),
        )
        if not order.is_dry_run:
            workspace.progress.begin("provisioning the cluster", 0)
            await self._found(restored, replication, summary)
        return summary

    async def _wait_for_nodes(self, order: RestoreSpec, copies: int) -> ReplicationProperty | None:
        """Wait for nodes that start together to find each other.

        Returns the replication that `order` requests, if any. Raises BackupError if the cluster
        could not start with these nodes.
        """
        node = self._node
        try:
            wanted = (
                None if order.replication is None else ReplicationProperty.parse(order.replication)
            )
        except ValueError as error:
            raise BackupError(str(error)) from None
        listed = len(set(node.options.metadata_client.addresses))
        needed = wanted or node.options.default_replication or ONE_COPY
        expected = max(needed.copies, min(copies, listed) if wanted is None else 0)
        for _ in range(NODES_POLLS_MAX):
            if node.forming.nodes_known >= expected:
                break
            await asyncio.sleep(NODES_POLL_S)
        if needed.copies > (known := node.forming.nodes_known):
            option = "default-replication" if node.options.restore_from else "--replication"
            raise BackupError(
                f"replication {needed} needs {needed.copies} nodes, and this node has met "
                f"{known - 1} others: start them first, or set {option} to {known}"
            )
        return wanted

    async def _found(
        self, restored: RestoreResult, replication: ReplicationProperty, summary: RestoreSummary
    ) -> None:
        node, configured = self._node, default_configuration(self._node.options)
        provider = replace(configured.provider, replication=replication)
        is_default = (
            configured.has_default_replication
            and summary.order.replication is None
            and replication == ONE_COPY
        )
        wanted = ClusterConfiguration(len(restored.stores), replication, provider, is_default)
        fingerprint = node.ports.rng.getrandbits(63) | 1
        stores = {store.partition.id: store.path for store in restored.stores}
        plan = PendingRestore(fingerprint, stores, self._objects(restored, wanted, summary))
        node.ports.disk.write_file(PLAN_FILE, msgspec.msgpack.encode(plan))
        origin = RestoreOrigin(fingerprint, restored.base.full.fingerprint, summary.held_since_ms)
        try:
            if not await node.forming.found(wanted, origin):
                raise AlreadyProvisioned(self._obstacle() or HAS_CLUSTER)
        except MetadataError as error:
            reason = f"the restored cluster is not provisioned yet: {error}"
            raise BackupError(self._obstacle() or reason) from None

    def _objects(
        self, restored: RestoreResult, wanted: ClusterConfiguration, summary: RestoreSummary
    ) -> list[tuple[str, bytes]]:
        now_ms, founder = summary.held_since_ms, PlainNodeId(self._node.options.force_node_id or 1)
        partitions = {store.partition.id: store.partition for store in restored.stores}
        applied = {store.partition.log_id: store.applied for store in restored.stores}
        table = PartitionTable(
            FIRST_VERSION,
            partitions,
            wanted.partition_replication,
            has_default_replication=wanted.has_default_replication,
        )
        epoch = first_epoch(founder, now_ms)
        objects = {
            metadata_keys.RESTORE_KEY: encode_shape(RestoreRecord(FIRST_VERSION, summary)),
            # A backup lacks the logouts, so all earlier logins end.
            metadata_keys.LOGOUTS_KEY: encode_shape(Logouts(FIRST_VERSION, others_ms=now_ms)),
            metadata_keys.SCHEMA_KEY: restored.schema,
            metadata_keys.RULE_BOOK_KEY: restored.rule_book,
            metadata_keys.STREAM_SIGNING_KEY: restored.stream_signing_key,
            **{
                metadata_keys.epoch_metadata_key(number): encode_epoch_metadata(epoch, number)
                for number in partitions
            },
            metadata_keys.LOGS_KEY: encode_logs(first_logs_after(applied, wanted.provider, now_ms)),
            metadata_keys.PARTITION_TABLE_KEY: encode_partition_table(table),
        }
        return [(key, blob) for key, blob in objects.items() if blob is not None]

    async def _former_summary(self, order: RestoreSpec) -> RestoreSummary:
        """Answer a repeated restore command with the summary of the earlier restore.

        The same command succeeds again until the restored cluster is released.
        """
        node = self._node
        if node.forming.is_founding or node.cache.nodes.value.restored_from is not None:
            await node.ready.until(bool)
        nodes, summary = node.cache.nodes.value, None
        if nodes.restored_from is not None:
            with suppress(MetadataError):
                summary = await self._stored_summary()
        if summary is None or summary.held_since_ms != nodes.held_since_ms:
            raise AlreadyProvisioned(HAS_CLUSTER)
        if summary.order != order:  # As with '10m ago', which is another time in each run.
            raise BackupError(
                f"an earlier command has restored {summary.order.source} as of "
                f"{moment_text(summary.restored_ms)}, and nothing was changed now: run `restatectl "
                "release` to use that cluster, or restore to nodes with empty data directories"
            )
        return summary

    async def _stored_summary(self) -> RestoreSummary | None:
        found = await self._node.client.get(metadata_keys.RESTORE_KEY)
        return None if found is None else decode_shape(found.data, RestoreRecord).summary

    def _archive(self, url: str) -> Archive:
        if self._node.ports.open_backup is None:
            raise BackupError("this node has no client for backup destinations")
        return Archive(self._node.ports.open_backup, url)

    # ------------------------------------------------------------ after the node has joined

    async def complete(self) -> None:
        """Finish a restore, and wait until the cluster is complete. Raises StoreError.

        Only the node that has provisioned the cluster runs the remaining steps.
        """
        node, disk = self._node, self._node.ports.disk
        raw = disk.read_file(PLAN_FILE)
        plan = None if raw is None else msgspec.msgpack.decode(raw, type=PendingRestore)
        is_founder = plan is not None and plan.fingerprint == node.cache.fingerprint
        if plan is not None and is_founder:
            await self._carry_out(plan)
        if (is_founder or not self._is_busy) and disk.exists(DIRECTORY):
            await disk.discard(DIRECTORY)
        if node.cache.nodes.value.restored_from is None:
            return
        if not node.cache.partition_table.value.version:
            logger.info("waiting for the cluster", reason="its founder completes the restore")
            await node.cache.partition_table.until(lambda table: bool(table.version))
        await node.sync.refresh()

    async def _carry_out(self, plan: PendingRestore) -> None:
        node, disk = self._node, self._node.ports.disk
        for partition, path in plan.stores.items():
            if disk.exists(path):
                disk.rename(path, store_path(partition))
                await asyncio.sleep(0)
        for key, blob in plan.objects:
            await write_first(node.client, key, blob)
        await node.sync.refresh()
        record = decode_shape(dict(plan.objects)[metadata_keys.RESTORE_KEY], RestoreRecord)
        for warning in record.summary.warnings:
            logger.warning("restore has met a problem", reason=warning)
        logger.warning(
            "cluster restored; no handler runs until `restatectl release`",
            source=record.summary.order.source,
            history=record.summary.history,
            restored_to=moment_text(record.summary.restored_ms),
            invocations_to_continue=sum(record.summary.outlook.running.values()),
            overdue_timers=record.summary.outlook.overdue_timers,
        )


def _how_to_go_on(url: str) -> str:
    return (
        f"{url} has a backup of this cluster, so no empty one is provisioned. To restore it, run "
        f"`restatectl restore --from {url}`. To start anew, choose another backup.destination, or "
        "delete the files there"
    )


async def _log(progress: Progress) -> None:
    while True:
        await asyncio.sleep(POLL_S)
        logger.info("restoring", step=progress.step, done=progress.done, total=progress.total)

"""The dependencies that the parts of a worker node's backup share."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass

from restate_node.bifrost.log import Bifrost
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.partition_client import PartitionClient
from restate_node.fabric.fabric import Fabric
from restate_node.roles.worker.backup.archive import Archive, ClusterArchive
from restate_node.roles.worker.backup.verification_store import VerificationStore
from restate_node.roles.worker.backup.workspace import Workspace
from restate_node.roles.worker.context import WorkerContext
from restate_node.roles.worker.snapshots.snapshotter import DOWNLOADS
from restate_node.roles.worker.store_jobs import StoreJobPool
from restate_node.runtime.watch import Watch
from restate_node.types.archives.backups import Progress
from restate_node.types.ids import GenerationalNodeId, PartitionId, PlainNodeId
from restate_node.types.messages.gossip import Leadership
from restate_node.types.options.backup import BackupOptions


@dataclass(frozen=True, slots=True)
class BackupContext:
    """The dependencies that the parts of a node's backup share.

    Only a worker node with `backup.destination` has them.
    """

    live_options: Watch[BackupOptions]
    archive: Archive
    worker: WorkerContext
    cache: MetadataCache
    log: Bifrost
    fabric: Fabric
    calls: PartitionClient
    alive: Watch[frozenset[GenerationalNodeId]]
    leaders: Watch[Mapping[PartitionId, Leadership]]
    full_disks: Callable[[], Collection[PlainNodeId]]
    verifications: VerificationStore
    replays_max: int = 1

    @property
    def options(self) -> BackupOptions:
        return self.live_options.value

    @property
    def history(self) -> ClusterArchive:
        """The files of this cluster."""
        return self.archive.history(self.cache.fingerprint)

    def workspace(
        self, progress: Progress, *, is_urgent: bool
    ) -> AbstractAsyncContextManager[Workspace]:
        """Create the directory and job processes for a verification or drill.

        Unless it is urgent, the work gets one process, at low priority.
        """
        worker = self.worker
        path = f"{DOWNLOADS}/verification-{worker.rng.getrandbits(32):08x}"
        count = self.replays_max if is_urgent else 1
        jobs = StoreJobPool(worker.disk, worker.start_job_process, count, is_urgent=is_urgent)
        return Workspace(worker.disk, path, progress, jobs).cleaned_up()

    def now_ms(self) -> int:
        return self.worker.clock.unix_ms()

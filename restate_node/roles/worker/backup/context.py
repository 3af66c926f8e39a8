"""What the parts of a worker's backup share."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass

from restate_node.bifrost.log import Bifrost
from restate_node.cluster.metadata_cache import MetadataCache
from restate_node.cluster.partition_calls import PartitionCalls
from restate_node.fabric.fabric import Fabric
from restate_node.roles.worker.backup.archive import Archive, History
from restate_node.roles.worker.context import WorkerContext
from restate_node.runtime.watch import Watch
from restate_node.types.ids import GenerationalNodeId, PlainNodeId
from restate_node.types.options.backup import BackupOptions


@dataclass(frozen=True, slots=True)
class BackupContext:
    """Exists only on a worker with a `backup.destination`."""

    live_options: Watch[BackupOptions]
    archive: Archive
    worker: WorkerContext
    cache: MetadataCache
    log: Bifrost
    fabric: Fabric
    calls: PartitionCalls
    alive: Watch[frozenset[GenerationalNodeId]]
    full_disks: Callable[[], Collection[PlainNodeId]]

    @property
    def options(self) -> BackupOptions:
        return self.live_options.value

    @property
    def history(self) -> History:
        """The files of this cluster."""
        return self.archive.history(self.cache.fingerprint)

    def now_ms(self) -> int:
        return self.worker.clock.unix_ms()

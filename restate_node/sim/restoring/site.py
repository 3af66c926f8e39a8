"""One simulated cluster with a backup, and the actions of its operators and clients.

All clusters of a run share the bucket and the services.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeVar

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.node.node import Node
from restate_node.roles.worker.backup.agent import BackupAgent
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.scenario import PLAIN, Scenario
from restate_node.sim.world import World, WorldOptions
from restate_node.types.archives.backups import Progress
from restate_node.types.messages.backups import RestoreSpec, RestoreSummary
from restate_node.types.messages.processors import ReplayStatus, RunMode
from restate_node.types.options.backup import BackupOptions
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.workers import WorkersOptions
from restate_node.wire.metadata_keys import NODES_CONFIGURATION_KEY
from restate_node.wire.nodes import decode_nodes_configuration, encode_nodes_configuration

Result = TypeVar("Result")

URL: Final = "s3://simulated/backup"
BACKUP: Final = BackupOptions(destination=URL, upload_interval_ms=700, full_interval_ms=4000)
POLL_SECONDS: Final = 0.05
TIMEOUT_SECONDS: Final = 40.0


class ConditionTimeout(Exception):
    """A cluster did not reach an expected state in time."""


class NodeDied(Exception):
    """The process that ran a request has ended."""


@dataclass(frozen=True, slots=True)
class SiteOptions:
    """The size and the configuration of a cluster."""

    hosts: tuple[str, ...]
    partitions: int = 2
    backup: BackupOptions = BACKUP
    scenario: Scenario = PLAIN
    restore_from: str | None = None
    members: Mapping[str, tuple[str, int]] = field(default_factory=dict[str, tuple[str, int]])
    """The machines whose nodes are further members, as in `WorldOptions`."""
    workers: WorkersOptions = field(default_factory=WorkersOptions)
    copies: int = 2


class Site:
    """A simulated cluster with its backup. Its methods run outside of the nodes."""

    def __init__(
        self,
        loop: SimLoop,
        options: SiteOptions,
        recorder: Recorder,
        found: Callable[[str], None],
        beside: Site | None = None,
    ) -> None:
        def changed(plain: NodeOptions) -> NodeOptions:
            return replace(
                plain,
                backup=options.backup,
                restore_from=options.restore_from,
                workers=options.workers,
                worker=replace(plain.worker, scrub_interval_ms=0, verify_interval_ms=0),
                log_server=replace(plain.log_server, scrub_interval_ms=0),
            )

        hosts, copies = options.hosts, min(options.copies, len(options.hosts))
        setting = WorldOptions(
            hosts, copies, options.partitions, options.scenario, None, changed, options.members
        )
        self.world = World(loop, setting, recorder, found, lambda _: None)
        if beside is not None:
            self.world.bucket, self.world.services = beside.world.bucket, beside.world.services

    def start(self) -> None:
        for host in self.world.hosts:
            self.world.start(host)

    def lose(self) -> None:
        """Destroy all machines of the cluster."""
        for host in self.world.hosts:
            self.world.crash(host, CrashKind.POWER_LOST)

    async def ask(self, host: str, work: Callable[[Node], Coroutine[Any, Any, Result]]) -> Result:
        """Run `work` in a node's process, ready or not.

        Raises NodeDied, and the errors of `work`.
        """
        machine = self.world.machines[host]
        await asyncio.sleep(0)  # A process that was just started builds its node.
        life, node = machine.incarnation, machine.node
        if life is None or node is None or not life.alive:
            raise NodeDied(host)
        task = self.world.loop.spawn(life, work(node), "request")
        while life.alive and not task.done():
            await asyncio.wait([task], timeout=POLL_SECONDS * 4)
        if not task.done():
            raise NodeDied(host)
        return task.result()

    async def restore(self, order: RestoreSpec) -> RestoreSummary:
        """Run `restatectl restore` at the first node. Raises NodeDied, BackupError and the like."""
        return await self.ask(
            self.world.hosts[0], lambda node: node.restorer.restore(order, Progress())
        )

    async def release(self) -> None:
        """Release the restored cluster from its hold, as `restatectl release` does."""

        def edit(blob: bytes | None) -> bytes:
            return encode_nodes_configuration(decode_nodes_configuration(blob or b"").held(None))

        await self.update(NODES_CONFIGURATION_KEY, edit)

    async def update(self, key: str, edit: Callable[[bytes | None], bytes | None]) -> None:
        """Edit an object of the metadata store, until that succeeds. Raises ConditionTimeout."""

        async def write(node: Node) -> None:
            await node.client.update(key, edit)
            await node.sync.refresh()

        for life in self.world.lives * 3:
            try:
                return await self.ask(life.host, write)
            except (MetadataError, NodeDied):
                continue
        raise ConditionTimeout(f"{key} was not written")

    @property
    def agent(self) -> BackupAgent:
        """The backup agent of the first node that is ready."""
        worker = self.world.lives[0].node.parts.worker
        assert worker is not None and worker.backup is not None, "each node has a destination"
        return worker.backup

    def leader_stores(self) -> list[PartitionStore] | None:
        """The store of each partition's leader. None unless each has one that has caught up."""
        found: dict[int, PartitionStore] = {}
        count = None
        for life in self.world.lives:
            manager, count = (
                life.node.partitions,
                len(life.node.cache.partition_table.value.partitions),
            )
            assert manager is not None, "each node is a worker"
            for status in manager.statuses():
                is_active = status.replay_status is ReplayStatus.ACTIVE
                if is_active and status.effective_mode is RunMode.LEADER:
                    found[status.partition] = manager.stores()[status.partition]
        return list(found.values()) if len(found) == count else None

    def has_replicas(self, copies: int) -> bool:
        """Whether all nodes are ready, and each partition has a leader and enough replicas.

        Each needs at least `copies` active replicas.
        """
        leaders = self.leader_stores()
        active = [
            status.partition
            for life in self.world.lives
            for status in (life.node.partitions.statuses() if life.node.partitions else ())
            if status.replay_status is ReplayStatus.ACTIVE
        ]
        is_ready = self.world.all_ready and leaders is not None
        return is_ready and all(active.count(store.partition) >= copies for store in leaders or ())


async def until(condition: Callable[[], object], what: str) -> None:
    """Wait for the condition. Raises ConditionTimeout."""
    for _ in range(int(TIMEOUT_SECONDS / POLL_SECONDS)):
        if condition():
            return
        await asyncio.sleep(POLL_SECONDS)
    raise ConditionTimeout(f"not within {TIMEOUT_SECONDS:.0f} s: {what}")

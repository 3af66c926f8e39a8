"""The role `log-server`: keeps the records of replicated loglets in its log store.

It starts before the node's own client of the log. Its repairs need that client, so they start
later.
"""

from __future__ import annotations

from functools import partial

from restate_node.bifrost.failover import alive_in
from restate_node.bifrost.server_repair import ServerRepair
from restate_node.cluster.membership import Membership
from restate_node.node.cluster_access import LogClient
from restate_node.node.core import NodeCore
from restate_node.node.hosted_roles.role import HostedRole
from restate_node.node.identity.generations import record_generation, stop_if_outdated
from restate_node.roles.admin.grpc.repair_service import RepairService
from restate_node.roles.log_server.dropped_segments import delete_dropped_segments
from restate_node.roles.log_server.log_store import LogStore
from restate_node.roles.log_server.repair import RepairTarget
from restate_node.roles.log_server.row_repair import RowRepair
from restate_node.roles.log_server.self_healing import keep_repaired, keep_scrubbed
from restate_node.roles.log_server.service import LogServer
from restate_node.roles.log_server.start import StartMode, prepare
from restate_node.roles.metadata_server.service import MetadataServer
from restate_node.runtime.full_disk import when_there_is_space
from restate_node.runtime.task_center import TaskKind
from restate_node.types.monitoring import metrics


class LogServerRole(HostedRole):
    """Owns the log store of a node, the log server on it, and their repairs."""

    store: LogStore
    server: LogServer
    repairs: RepairService

    def __init__(
        self, node: NodeCore, metadata_server: MetadataServer | None, *, has_moved: bool
    ) -> None:
        """Prepare the role, without opening the log store yet.

        `has_moved` says that the node has joined with another address than last time.
        """
        super().__init__(node)
        self._metadata_server = metadata_server
        self._has_moved = has_moved
        self._is_serving = False

    async def start(self) -> None:
        node = self._node
        mode = await self._open_store()
        self.server = server = LogServer(self.store, node.fabric, node.tasks)
        self._is_serving = True
        summaries = node.ports.meters.summaries
        summaries[metrics.LOG_SYNC_DURATION] = server.writer.sync_seconds
        summaries[metrics.LOG_GROUP_BYTES] = server.writer.group_bytes
        summaries[metrics.LOG_GROUP_WRITES] = server.writer.group_writes
        server.start(mode)
        deleting = delete_dropped_segments(node.cache.logs, self.store, server.delete)
        node.tasks.spawn(TaskKind.BACKGROUND, "dropped segments", deleting)

    async def stop(self) -> None:
        if self._is_serving:
            await self.server.close()

    def start_repairs(self, membership: Membership, log: LogClient) -> None:
        """Start the repair of corruption, and build the service that repairs lost data. A node
        repairs only its own log server.
        """
        node, server, store = self._node, self.server, self.store
        disk, interval_ms = node.ports.disk, node.options.log_server.scrub_interval_ms
        new_round = partial(RowRepair, server, store, node.cache, log.bifrost, node.fabric)
        scrubbing = keep_scrubbed(store, disk, node.ports.clock, interval_ms)
        repairing = keep_repaired(store, server.writer, disk, new_round)
        node.tasks.spawn(TaskKind.BACKGROUND, "log store scrubber", scrubbing)
        node.tasks.spawn(TaskKind.BACKGROUND, "log store repair", repairing)
        cluster = node.cache, node.client, node.ports.clock
        record = partial(record_generation, node.generations, *cluster)
        repaired = RepairTarget(server, store, *cluster, record)

        def make(dry_run: bool) -> ServerRepair:
            return ServerRepair(
                node.cache,
                log.bifrost,
                node.fabric,
                repaired,
                partial(alive_in, membership),
                node.ports.stream(),
                dry_run=dry_run,
                vote=self._metadata_server,
            )

        self.repairs = RepairService(node.cache, node.tasks, make)

    async def _open_store(self) -> StartMode:
        """Open the log store, and record the generation of the node's stores.

        A log server that has lost its data records no generation before its repair. The node may
        just have been given the wrong disk, and a new generation would make the right disk count as
        outdated when it returns.
        """
        node = self._node
        clock, generations = node.ports.clock, node.generations
        if self._metadata_server is not None:
            await self._metadata_server.compare_with_leader()
        self.store = await when_there_is_space(lambda: LogStore.open(node.ports.disk))
        mode = await prepare(
            self.store,
            node.cache,
            node.client,
            clock,
            generations,
            repairable=node.options.log_server.repair_after_data_loss,
            has_moved=self._has_moved,
        )
        if mode is StartMode.WHOLE:
            await record_generation(generations, node.cache, node.client, clock)
            node.tasks.spawn(TaskKind.LOG_SERVER, "older copy check", stop_if_outdated(generations))
        return mode

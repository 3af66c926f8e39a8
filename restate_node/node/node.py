"""One node: it starts its components in order, runs until an operator or a failure stops it, and
then stops them in order.

    ports ─▶ cache, fabric, client ─▶ [metadata server] ─▶ provision? ─▶ join ─▶ membership, sync
          ─▶ [log server] ─▶ log ─▶ [worker] ─▶ [admin] ─▶ [ingress processes] ─▶ ready

The roles of the node decide which parts in brackets exist. Roles do not import each other. They
exchange messages through the fabric, even inside one process. This module opens no socket and
serves no HTTP or gRPC: `node.process` adds these, and the simulator runs a node without them.
"""

from __future__ import annotations

import asyncio
from typing import cast

import structlog

from restate_node.bifrost.auto_improvement import AutoImprovement
from restate_node.bifrost.chain_keeper import ChainKeeper
from restate_node.bifrost.failover import Failover, alive_in
from restate_node.bifrost.log import Bifrost
from restate_node.bifrost.replicated.provider import ReplicatedProvider
from restate_node.bifrost.server_repair import ServerRepair
from restate_node.cluster.forming import Forming, Starter
from restate_node.cluster.membership import Membership
from restate_node.cluster.metadata_cache import MetadataCache
from restate_node.cluster.metadata_client import MetadataClient, MetadataRejected
from restate_node.cluster.metadata_sync import MetadataSync
from restate_node.cluster.partition_calls import PartitionCalls
from restate_node.cluster.store_generations import StoreGenerations
from restate_node.fabric.router import Reply
from restate_node.node import boot
from restate_node.node.disk_watch import DiskWatch
from restate_node.node.fabric_setup import open_fabric
from restate_node.node.generations import record_generation
from restate_node.node.ingress.parts import IngressParts
from restate_node.node.ingress.supervisor import IngressSupervisor
from restate_node.node.marker import MarkerOfMember, read_marker
from restate_node.node.node_rows import OwnRows
from restate_node.node.ports import Ports
from restate_node.protocol.cluster_format import FormatNow
from restate_node.protocol.log.record_limit import RecordLimit
from restate_node.protocol.log.sequencer import SequencerOptions
from restate_node.protocol.memory_shares import MemoryShares
from restate_node.roles.admin.controller.cluster_state import ClusterStateCollector
from restate_node.roles.admin.controller.driver import Controller
from restate_node.roles.admin.controller.snapshot_requests import SnapshotRequests
from restate_node.roles.admin.grpc.cluster_ctrl import ClusterCtrl
from restate_node.roles.admin.grpc.repair_service import RepairService
from restate_node.roles.admin.sql.cluster_catalog import ClusterSources
from restate_node.roles.admin.sql.engine import QueryResources
from restate_node.roles.admin.sql.engines import cluster_engine
from restate_node.roles.admin.sql.query_process import QueryProcesses
from restate_node.roles.admin.sql.query_service import QueryService
from restate_node.roles.log_server.log_store import LogStore
from restate_node.roles.log_server.repair import RepairedLogServer
from restate_node.roles.log_server.service import LogServer
from restate_node.roles.log_server.start import prepare
from restate_node.roles.metadata_server.service import MetadataServer
from restate_node.roles.worker.context import LeadershipListeners, Neighbours, WorkerContext
from restate_node.roles.worker.invoker.context import Services
from restate_node.roles.worker.invoker.slots import Slots
from restate_node.roles.worker.manager import PartitionManager
from restate_node.roles.worker.snapshots.repository import (
    RepositoryIdentity,
    RepositoryPlace,
    SnapshotRepository,
)
from restate_node.runtime.full_disk import when_there_is_space
from restate_node.runtime.memory_budget import MemoryBudget
from restate_node.runtime.ports import Clock
from restate_node.runtime.tasks import ShutdownCause, TaskCenter, TaskKind
from restate_node.runtime.watch import Watch
from restate_node.types.backoff import Backoff
from restate_node.types.cluster_configuration import ClusterConfiguration
from restate_node.types.execution.schema import HandlerDefaults
from restate_node.types.ids import GenerationalNodeId, PlainNodeId
from restate_node.types.messages.fabric import Peer
from restate_node.types.messages.metadata import MetadataServerPhase
from restate_node.types.messages.node_rows import ReadNodeRows
from restate_node.types.messages.processors import GetNodeState, NodeState
from restate_node.types.nodes import NodesConfiguration, Role
from restate_node.types.options.node import NodeOptions
from restate_node.types.snapshots import BucketDestination, parse_destination
from restate_node.wire import journal_codec, service_control

logger = structlog.get_logger(__name__)


class Node:
    """One node; `run` is its life."""

    def __init__(self, options: NodeOptions, ports: Ports, directory: str) -> None:
        """Lock the data directory, and check that it belongs to this node. Raises StoreError,
        MarkerError. `directory` is its name in error messages.
        """
        self.options = options
        self.handler_defaults = HandlerDefaults.of(options)
        """One object for all callers: the schema caches resolved handlers for each object."""
        self.ports = ports
        self.tasks = TaskCenter()
        self.ready = Watch(False)
        self.started_at = ports.clock.monotonic()
        ports.disk.lock()
        name = str(options.node_name)
        marker = read_marker(ports.disk, options.cluster_name, name, directory)
        self._generations = StoreGenerations(ports.disk)
        self.disk_watch = DiskWatch(ports.disk, ports.clock)
        self.cache = MetadataCache(options.cluster_name)
        if marker is not None and marker.cluster_fingerprint:
            self.cache.bind_fingerprint(marker.cluster_fingerprint)
        self._was_provisioned = marker is not None and marker.is_provisioned
        self.shares = MemoryShares.of(ports.memory_bytes)
        self.memory = MemoryBudget(self.shares.payloads)
        pool = QueryProcesses(ports.start_query_process) if ports.start_query_process else None
        self.queries = QueryResources(self.tasks, pool, self.shares.query, self.shares.queries_max)
        self.cluster_format = FormatNow(lambda: self.cache.nodes.value)
        self.record_limit = RecordLimit(
            options.bifrost.record_size_limit_bytes, self.cluster_format
        )
        self.fabric = open_fabric(options, ports.transport, self.cache, self.tasks, ports.stream())
        self.client = MetadataClient(
            self.fabric,
            self.cache,
            options.metadata_client.addresses,
            options.metadata_client,
            ports.clock,
            ports.stream(),
            ports.rng.getrandbits(63),
        )
        self.sync = MetadataSync(
            self.cache,
            self.fabric,
            self._read_blob,
            options.metadata_update_interval_ms / 1000,
            options.metadata_fetch_from_peer_timeout_ms / 1000,
        )
        self.metadata_server = self._build_metadata_server()
        self.forming = self._build_forming()
        self.membership: Membership | None = None
        self.calls: PartitionCalls | None = None
        self.bifrost: Bifrost | None = None
        self.log_server: LogServer | None = None
        self._repaired: RepairedLogServer | None = None
        self.repairs: RepairService | None = None
        self.worker: PartitionManager | None = None
        self.snapshots: SnapshotRepository | None = None
        self.controller: Controller | None = None
        self.cluster_ctrl: ClusterCtrl | None = None
        self.query_service: QueryService | None = None
        self.cluster_sources: ClusterSources | None = None
        self.supervisor: IngressSupervisor | None = None

    def has_role(self, role: Role) -> bool:
        return role in self.options.roles

    async def run(self) -> ShutdownCause:
        """Start, serve until a shutdown is requested or an essential task fails, and stop. Returns
        the cause.
        """
        self.tasks.spawn(TaskKind.BOOT, "boot", self._boot())
        cause = await self.tasks.shutdown_requested()
        await self._stop(cause)
        return cause

    async def provision(self, wanted: ClusterConfiguration) -> bool:
        """Create the cluster for an operator. Returns False if it exists already. Raises
        MetadataError.
        """
        if self.metadata_server is None:
            text = (
                "this node has no metadata-server role: run `restatectl provision` at one that has"
            )
            raise MetadataRejected(text)
        return await self.forming.found(wanted)

    def ingress_parts(self) -> IngressParts:
        """What an ingress in the main process needs."""
        assert self.calls is not None, "the node has joined"
        return IngressParts(
            options=self.options,
            handler_defaults=self.handler_defaults,
            cache=self.cache,
            calls=self.calls,
            clock=self.clock,
            rng=self.ports.stream(),
            memory=self.memory,
            no_room=self.disk_watch.no_room,
            meters=self.ports.meters,
            tracer=self.ports.tracer,
        )

    async def synchronize(self) -> None:
        """Give the ingress processes the newest metadata, and take their newest metrics."""
        if self.supervisor is not None:
            await self.supervisor.synchronize()

    # ------------------------------------------------------------ start

    async def _boot(self) -> None:
        self.tasks.spawn(TaskKind.BACKGROUND, "disk space", self.disk_watch.run())
        if self.metadata_server is not None:
            await self.metadata_server.start()
        context = self._boot_context()
        is_new = not self._belongs_to_cluster()
        me = await boot.become_member(context)
        self.fabric.greet_again()
        structlog.contextvars.bind_contextvars(node=str(me))
        name = str(self.options.node_name)
        marker = MarkerOfMember(
            self.ports.disk, self.options.cluster_name, name, self.cache.fingerprint
        )
        await marker.write(self.cluster_format())
        self.tasks.spawn(TaskKind.METADATA_SYNC, "data format", self._follow_format(marker))
        await self._fetch_metadata(context, is_new)
        membership = self.membership = self._start_membership(me)
        self.calls = PartitionCalls(self.cache, membership, self.fabric)
        self.calls.start(self.tasks)
        await self._start_log_server()
        await membership.compare_clocks()
        bifrost = self.bifrost = self._start_bifrost(membership)
        self._start_repairs(membership, bifrost)
        self._start_worker(me, membership, bifrost)
        self._start_admin(me, membership, bifrost)
        self._start_supervisor(membership)
        own = OwnRows(me, self.options, bifrost, self.log_server)
        self.fabric.router.on(ReadNodeRows, own.answer)
        membership.ready()
        self.ready.set(True)

    async def _follow_format(self, marker: MarkerOfMember) -> None:
        """Raise the format in the marker when the cluster begins to write a new one, which happens
        when its last member is upgraded.
        """
        while True:
            revision = self.cache.nodes.revision
            await marker.write(self.cluster_format())
            await self.cache.nodes.changed(revision)

    async def _fetch_metadata(self, context: boot.BootContext, is_new: bool) -> None:
        """Read all four metadata objects. If a crash interrupted the provisioning, complete it."""
        await self.sync.refresh()
        if not is_new and not self.cache.partition_table.value.version:
            await boot.complete(context, boot.default_configuration(self.options))
        self.tasks.spawn(TaskKind.METADATA_SYNC, "metadata sync", self.sync.run())

    def _start_membership(self, me: GenerationalNodeId) -> Membership:
        nodes = cast("Watch[NodesConfiguration | None]", self.cache.nodes)
        membership = Membership(
            me,
            self.fabric,
            nodes,
            self.options.gossip,
            self.ports.clock,
            self.ports.stream(),
            lambda: not self.disk_watch.has_room,
        )
        membership.start(self.tasks)
        return membership

    async def _start_log_server(self) -> None:
        """A node whose log server cannot start records no generation: it may have been given the
        wrong disk, and the right one must still be current when it returns.
        """
        clock, generations = self.ports.clock, self._generations
        if not self.has_role(Role.LOG_SERVER):
            await record_generation(generations, self.cache, self.client, clock)
            return
        store = await when_there_is_space(lambda: LogStore.open(self.ports.disk))
        repairable = self.options.log_server.repair_after_data_loss
        mode = await prepare(
            store, self.cache, self.client, clock, generations, repairable=repairable
        )
        await record_generation(generations, self.cache, self.client, clock)
        self.log_server = LogServer(store, self.fabric, clock, self.tasks)
        self.log_server.start(mode)
        self._repaired = RepairedLogServer(self.log_server, store, self.cache, self.client, clock)

    def _start_repairs(self, membership: Membership, bifrost: Bifrost) -> None:
        """A node repairs its own log server, and no other."""
        repaired = self._repaired
        if repaired is None:
            return

        def make(dry_run: bool) -> ServerRepair:
            return ServerRepair(
                self.cache,
                bifrost,
                self.fabric,
                repaired,
                lambda node: alive_in(membership, node),
                self.ports.stream(),
                dry_run=dry_run,
            )

        self.repairs = RepairService(self.cache, self.tasks, make)

    def _start_bifrost(self, membership: Membership) -> Bifrost:
        """Start the log on every node, because workers write to it and admins inspect it."""
        options = self.options.bifrost
        keeper = ChainKeeper(self.cache, self.client)
        self.provider = ReplicatedProvider(
            self.cache,
            self.fabric,
            self.ports.clock,
            self.ports.stream(),
            lambda node: alive_in(membership, node),
            SequencerOptions(),
            min(options.record_cache_memory_size_bytes, self.shares.record_cache),
            self.ports.meters,
        )
        backoff = Backoff(
            options.append_retry_min_interval_ms / 1000,
            options.append_retry_max_interval_ms / 1000,
        )
        bifrost = Bifrost(
            self.cache,
            keeper,
            self.provider,
            self.clock,
            self.ports.stream(),
            backoff,
            membership.full_disks,
        )
        self.improvement = AutoImprovement(
            bifrost, self.cache, self.ports.stream(), membership.full_disks
        )
        failover = Failover(membership, self.provider, self.fabric)
        self.tasks.spawn(TaskKind.BIFROST, "chain keeper", keeper.run())
        self.tasks.spawn(TaskKind.BIFROST, "log fail-over", failover.run())
        if not options.disable_auto_improvement:
            self.tasks.spawn(TaskKind.BIFROST, "log improvement", self.improvement.run())
        return bifrost

    def _start_worker(
        self, me: GenerationalNodeId, membership: Membership, bifrost: Bifrost
    ) -> None:
        if not self.has_role(Role.WORKER):
            self.fabric.router.on(GetNodeState, self._report_without_processors)
            return
        self.snapshots = self._snapshot_repository()
        improvement = self.improvement
        listeners = LeadershipListeners(
            announce=membership.announce_leadership,
            on_leader=lambda log, _: improvement.look_after(log),
            on_follower=lambda log, _: improvement.leave(log),
        )
        context = WorkerContext(
            me=me,
            disk=self.ports.disk,
            log=bifrost,
            metadata=self.client,
            tasks=self.tasks,
            clock=self.clock,
            rng=self.ports.stream(),
            options=self.options.worker,
            listeners=listeners,
            snapshots=self.snapshots,
            neighbours=Neighbours(self._ask_node, self._count_workers),
            services=self.services(),
            cluster_format=self.cluster_format,
            record_limit=self.record_limit,
            disk_is_full=lambda: not self.disk_watch.has_room,
            exporting=asyncio.Semaphore(self.options.worker.snapshots.export_concurrency_limit),
        )
        self.worker = PartitionManager(context, self.fabric.router, self.cache.partition_table)
        self.worker.start()

    def services(self) -> Services:
        """What workers need to call services."""
        assert self.ports.services is not None, "a worker can call services"
        running_max = self.options.worker.invoker.concurrent_invocations_limit
        if self.options.worker.disable_scheduler:
            logger.warning("handlers do not run", reason="worker.disable-scheduler is set")
            running_max = 0
        return Services(
            self.ports.services,
            self.cache.schema,
            self.cache.partition_table,
            self.handler_defaults,
            self.options.worker.invoker,
            journal_codec,
            service_control,
            self.memory,
            self.cluster_format,
            slots=Slots(running_max, self.shares.queued_runs_max, self.cache.schema),
            meters=self.ports.meters,
            tracer=self.ports.tracer,
        )

    async def _ask_node(self, node: PlainNodeId) -> NodeState:
        return await self.fabric.call(node, GetNodeState(), NodeState, timeout_s=1.0)

    def _count_workers(self) -> int:
        members = self.cache.nodes.value.members()
        return sum(Role.WORKER in member.roles for member in members)

    def _snapshot_repository(self) -> SnapshotRepository | None:
        options, objects = self.options.worker.snapshots, self.ports.objects
        if objects is None or options.destination is None:
            return None
        destination = parse_destination(options.destination)
        prefix = destination.prefix if isinstance(destination, BucketDestination) else ""
        identity = RepositoryIdentity(
            self.options.cluster_name, self.cache.fingerprint, str(self.options.node_name)
        )
        return SnapshotRepository(
            objects,
            RepositoryPlace(prefix, options.num_retained),
            identity,
            clock=self.clock,
            rng=self.ports.stream(),
            tasks=self.tasks,
        )

    def _start_admin(
        self, me: GenerationalNodeId, membership: Membership, bifrost: Bifrost
    ) -> None:
        if not self.has_role(Role.ADMIN):
            return
        interval_ms = self.options.admin.heartbeat_interval_ms
        collector = ClusterStateCollector(
            self.cache, membership, self.fabric, self.clock, interval_ms
        )
        self.controller = Controller(
            me,
            self.cache,
            membership,
            collector,
            self.client,
            self.fabric,
            self.clock,
            enabled=not self.options.admin.disable_cluster_controller,
            nodes_expected=max(
                len(set(self.options.metadata_client.addresses)), self.forming.nodes_known
            ),
        )
        self.cluster_ctrl = ClusterCtrl(
            self.cache,
            collector,
            self.controller,
            bifrost,
            self.client,
            self.clock,
            SnapshotRequests(collector, self.fabric),
        )
        sources = ClusterSources(self.cache, membership, collector, self.client, self.fabric)
        self.cluster_sources = sources
        self.query_service = QueryService(cluster_engine(sources, self.queries))
        if self.queries.processes is not None:
            self.tasks.spawn(TaskKind.BACKGROUND, "query processes", self.queries.processes.run())
        collector.start(self.tasks)
        self.controller.start(self.tasks)

    def _start_supervisor(self, membership: Membership) -> None:
        """Without a configured number, the processes start when the ingress first needs them."""
        if self.ports.processes is None:
            return
        self.supervisor = IngressSupervisor(
            self.ports.processes, self.ingress_parts(), membership, self.fabric, self.tasks
        )
        if self.options.processes is not None:
            self.supervisor.start()

    def _report_without_processors(self, _: Peer, __: GetNodeState, reply: Reply) -> None:
        assert self.cache.me is not None
        is_full = not self.disk_watch.has_room
        reply(NodeState(self.cache.me, self.uptime_s, [], disk_is_full=is_full))

    # ------------------------------------------------------------ stop

    async def _stop(self, cause: ShutdownCause) -> None:
        """Let open requests end while all roles still work. Then tell the other nodes to take over,
        and stop the remaining tasks. After a failure, the others take over at once.
        """
        deadline_s = self.ports.clock.monotonic() + self.options.shutdown_timeout_ms / 1000

        def left_s() -> float:
            return deadline_s - self.ports.clock.monotonic()

        self.ready.set(False)
        if cause.error is None:
            logger.info("stopping", reason=cause.reason)
            await self.tasks.stop(timeout_s=left_s(), last=TaskKind.INGRESS)
        if self.membership is not None:
            self.membership.failing_over()
        if self.metadata_server is not None:
            await self.metadata_server.hand_over()
        await self.tasks.stop(timeout_s=left_s())
        if self.log_server is not None:
            await self.log_server.close()
        if self.metadata_server is not None:
            await self.metadata_server.close()
        self.fabric.close("the node stops")
        if self.ports.services is not None:
            await self.ports.services.close()
        if self.ports.objects is not None:
            await self.ports.objects.close()
        if self.ports.tracer is not None:
            await self.ports.tracer.close()

    # ------------------------------------------------------------ inside

    @property
    def clock(self) -> Clock:
        """The clock of the cluster. Until this node is a member, its own clock."""
        return self.ports.clock if self.membership is None else self.membership.clock

    @property
    def uptime_s(self) -> int:
        return int(self.ports.clock.monotonic() - self.started_at)

    def _build_metadata_server(self) -> MetadataServer | None:
        if not self.has_role(Role.METADATA_SERVER):
            return None
        return MetadataServer(
            str(self.options.node_name),
            str(self.options.advertised_address),
            self.ports.disk,
            self.fabric,
            self.cache,
            self.options.metadata_server,
            self.ports.clock,
            self.ports.stream(),
            self.tasks,
            knows_cluster=self._was_provisioned,
            generations=self._generations,
            meters=self.ports.meters,
        )

    def _build_forming(self) -> Forming:
        name, address = str(self.options.node_name), str(self.options.advertised_address)
        configured = self.options.metadata_client.addresses
        wish = boot.wish(self.options)
        starter = Starter(name, address, configured, wish, self._belongs_to_cluster)
        return Forming(starter, self.fabric, self.cache, self.ports.clock, self.ports.stream())

    def _belongs_to_cluster(self) -> bool | None:
        """Whether this node or its data belongs to a cluster. None until the data is read."""
        if self._was_provisioned or self.cache.me is not None:
            return True
        if self.metadata_server is None:
            return False
        phase = self.metadata_server.phase
        if phase is MetadataServerPhase.STARTING_UP:
            return None
        return phase is not MetadataServerPhase.AWAITING_PROVISIONING

    def _boot_context(self) -> boot.BootContext:
        return boot.BootContext(
            self.options,
            self.cache,
            self.client,
            self.ports.clock,
            self.ports.stream(),
            self.forming,
            self.metadata_server,
        )

    async def _read_blob(self, key: str) -> bytes | None:
        value = await self.client.get(key)
        return value.data if value is not None else None

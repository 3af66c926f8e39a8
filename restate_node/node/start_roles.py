"""Starts each role that a node has. `node.start.order` calls these functions, in its order.

Roles do not import each other. They exchange messages through the fabric, even inside one process.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import structlog

from restate_node.bifrost.failover import alive_in
from restate_node.bifrost.server_repair import ServerRepair
from restate_node.cluster.membership import Membership
from restate_node.cluster.partition_client import PartitionClient
from restate_node.fabric.router import Reply
from restate_node.node.core import BaseNode
from restate_node.node.health.disk_monitor import DiskMonitor
from restate_node.node.identity.generations import record_generation, stop_if_outdated
from restate_node.node.parts import (
    AdminComponents,
    LogComponents,
    LogServerComponents,
    WorkerComponents,
)
from restate_node.roles.admin.controller.cluster_state import ClusterStateCollector
from restate_node.roles.admin.controller.driver import Controller
from restate_node.roles.admin.controller.snapshot_requests import SnapshotRequests
from restate_node.roles.admin.grpc.cluster_ctrl import ClusterCtrl
from restate_node.roles.admin.grpc.repair_service import RepairService
from restate_node.roles.admin.grpc.retirement_service import RetirementService
from restate_node.roles.admin.sql.cluster_catalog import ClusterContext
from restate_node.roles.admin.sql.engines import cluster_engine
from restate_node.roles.admin.sql.query_service import QueryService
from restate_node.roles.log_server.dropped_segments import delete_dropped_segments
from restate_node.roles.log_server.log_store import LogStore
from restate_node.roles.log_server.repair import RepairTarget
from restate_node.roles.log_server.row_repair import RowRepair
from restate_node.roles.log_server.self_healing import keep_repaired, keep_scrubbed
from restate_node.roles.log_server.service import LogServer
from restate_node.roles.log_server.start import StartMode, prepare
from restate_node.roles.worker.burst_throttle import BurstBudget
from restate_node.roles.worker.context import LeadershipListeners, PeerClient, WorkerContext
from restate_node.roles.worker.invoker.context import InvokerServices
from restate_node.roles.worker.invoker.slots import SlotPool
from restate_node.roles.worker.invoker.throttles import Throttles
from restate_node.roles.worker.manager import PartitionManager
from restate_node.roles.worker.snapshots.repository import (
    RepositoryIdentity,
    RepositoryLayout,
    SnapshotRepository,
)
from restate_node.runtime.full_disk import when_there_is_space
from restate_node.runtime.ports import Clock
from restate_node.runtime.task_center import TaskKind
from restate_node.types.archives.snapshots import BucketDestination, parse_destination
from restate_node.types.execution.streams import stream_addresses
from restate_node.types.ids import GenerationalNodeId, LogId, PartitionId, PlainNodeId
from restate_node.types.messages.fabric import Peer
from restate_node.types.messages.processors import GetNodeState, NodeState
from restate_node.types.monitoring import metrics
from restate_node.types.nodes import Role
from restate_node.types.options.node import NodeOptions
from restate_node.wire import journal_codec, service_control

if TYPE_CHECKING:
    from restate_node.roles.worker.backup.agent import BackupAgent

logger = structlog.get_logger(__name__)

# ------------------------------------------------------------ log server


class OpenLogServer(NamedTuple):
    """A log server that serves. Its repair needs the log, which starts later."""

    server: LogServer
    store: LogStore


async def open_log_server(node: BaseNode, *, has_moved: bool = False) -> OpenLogServer | None:
    """Start the log server, and record the generation of the node's stores.

    A node whose log server has lost its data records no generation before the repair: it may have
    been given the wrong disk, and the right one must still be current when it returns.
    """
    clock, generations = node.ports.clock, node.generations
    if not node.has_role(Role.LOG_SERVER):
        await record_generation(generations, node.cache, node.client, clock)
        return None
    if node.metadata_server is not None:
        await node.metadata_server.compare_with_leader()
    store = await when_there_is_space(lambda: LogStore.open(node.ports.disk))
    repairable = node.options.log_server.repair_after_data_loss
    mode = await prepare(
        store,
        node.cache,
        node.client,
        clock,
        generations,
        repairable=repairable,
        has_moved=has_moved,
    )
    if mode is StartMode.WHOLE:
        await record_generation(generations, node.cache, node.client, clock)
        node.tasks.spawn(TaskKind.LOG_SERVER, "older copy check", stop_if_outdated(generations))
    server = LogServer(store, node.fabric, node.tasks)
    node.closing.push_async_callback(server.close)
    summaries = node.ports.meters.summaries
    summaries[metrics.LOG_SYNC_DURATION] = server.writer.sync_seconds
    summaries[metrics.LOG_GROUP_BYTES] = server.writer.group_bytes
    summaries[metrics.LOG_GROUP_WRITES] = server.writer.group_writes
    server.start(mode)
    deleting = delete_dropped_segments(node.cache.logs, store, server.delete)
    node.tasks.spawn(TaskKind.BACKGROUND, "dropped segments", deleting)
    return OpenLogServer(server, store)


def with_repairs(
    node: BaseNode, membership: Membership, log: LogComponents, opened: OpenLogServer
) -> LogServerComponents:
    """Start the repair of corruption, and add the service that repairs lost data. A node repairs no
    other log server.
    """
    server, store = opened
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
            vote=node.metadata_server,
        )

    return LogServerComponents(server, RepairService(node.cache, node.tasks, make))


# ------------------------------------------------------------ worker


def start_worker(
    node: BaseNode,
    me: GenerationalNodeId,
    membership: Membership,
    calls: PartitionClient,
    log: LogComponents,
    opened: OpenLogServer | None,
    disk: DiskMonitor,
) -> WorkerComponents | None:
    """Start the partitions of a worker. Any other node reports that it has none."""
    if not node.has_role(Role.WORKER):
        node.fabric.router.on(GetNodeState, partial(_report_without_processors, node, opened))
        return None
    snapshots = _snapshot_repository(node, membership.clock)
    listeners = LeadershipListeners(
        announce=membership.announce_leadership,
        on_leader=lambda log_id, _: log.reconfigurer.maintain(log_id),
        on_follower=partial(_stop_leading, membership, log),
    )
    context = WorkerContext(
        me=me,
        disk=node.ports.disk,
        log=log.bifrost,
        metadata=node.client,
        tasks=node.tasks,
        clock=membership.clock,
        rng=node.ports.stream(),
        live_options=node.live.part(lambda options: options.worker),
        listeners=listeners,
        snapshots=snapshots,
        neighbours=PeerClient(
            partial(_ask_node, node),
            partial(_count_workers, node),
            lambda: node.cache.logs.value.configuration.replication,
        ),
        fabric=node.fabric,
        services=services_of(node, calls),
        start_job_process=node.ports.start_job_process,
        cluster_format=node.cluster_format,
        record_limit=node.record_limit,
        state_cache_bytes=node.shares.state_cache,
        disk_is_full=lambda: not node.disk_watch.has_room,
        lacks_space=lambda: node.disk_watch.is_low or bool(membership.full_disks()),
        needs_trim=lambda: node.disk_watch.is_crowded or membership.any_needs_trim(),
        awaited=calls.awaited,
        before_opening=disk.before_opening,
        log_damage=partial(_log_damage, opened),
        exporting=asyncio.Semaphore(node.options.worker.snapshots.export_concurrency_limit),
    )
    partitions = PartitionManager(context, node.fabric.router, node.cache.partition_table)
    backup = _backup_agent(node, context, membership, calls, log)
    partitions.start(backup)
    if backup is not None:
        backup.start(partitions.processor)
    node.cache.hold_listeners.append(partitions.follow_hold)
    return WorkerComponents(partitions, snapshots, backup)


def _backup_agent(
    node: BaseNode,
    worker: WorkerContext,
    membership: Membership,
    calls: PartitionClient,
    log: LogComponents,
) -> BackupAgent | None:
    options, open_backup = node.options.backup, node.ports.open_backup
    if options.destination is None or open_backup is None:
        return None
    from restate_node.roles.worker.backup.agent import BackupAgent
    from restate_node.roles.worker.backup.archive import Archive
    from restate_node.roles.worker.backup.context import BackupContext
    from restate_node.roles.worker.backup.verification_store import VerificationStore

    archive = Archive(open_backup, options.destination)
    node.closing.push_async_callback(archive.aclose)
    return BackupAgent(
        BackupContext(
            live_options=node.live.part(lambda live: live.backup),
            archive=archive,
            worker=worker,
            cache=node.cache,
            log=log.bifrost,
            fabric=node.fabric,
            calls=calls,
            alive=membership.alive,
            leaders=membership.leaders,
            full_disks=membership.full_disks,
            verifications=VerificationStore(node.client, options.destination),
            replays_max=node.ports.replays_max,
        )
    )


def _stop_leading(
    membership: Membership, log: LogComponents, log_id: LogId, partition: PartitionId
) -> None:
    log.reconfigurer.leave(log_id)
    membership.withdraw_leadership(partition)


def services_of(node: BaseNode, calls: PartitionClient) -> InvokerServices:
    """What workers need to call services."""
    assert node.ports.services is not None, "a worker can call services"
    if node.options.worker.disable_scheduler:
        logger.warning("handlers do not run", reason="worker.disable-scheduler is set")
    throttles = Throttles.of(node.options.worker.invoker, node.ports.numbers, node.ports.clock)
    node.workers.throttle = throttles.backlogs
    slots = SlotPool(
        _running_max(node.live.options),
        node.shares.queued_runs_max,
        node.cache.schema,
        node.cache.is_held,
        throttles.starts,
    )
    node.live.follow(lambda options: slots.resize(_running_max(options)))
    return InvokerServices(
        node.workers,
        node.cache.schema,
        node.cache.partition_table,
        node.live.handler_defaults,
        node.options.worker.invoker,
        journal_codec,
        service_control,
        node.memory,
        node.cluster_format,
        pool=node.workers,
        distance=calls.distance,
        slots=slots,
        throttles=throttles,
        stream_addresses=lambda: stream_addresses(node.address.ingress()),
        secret_bytes=node.ports.secret_bytes,
        portions=BurstBudget(node.ports.loop_cpu_s),
        meters=node.ports.meters,
        tracer=node.ports.tracer,
    )


def _running_max(options: NodeOptions) -> int:
    worker = options.worker
    return 0 if worker.disable_scheduler else worker.invoker.concurrent_invocations_limit


def _snapshot_repository(node: BaseNode, clock: Clock) -> SnapshotRepository | None:
    options, objects = node.options.worker.snapshots, node.ports.objects
    if objects is None or options.destination is None:
        return None
    destination = parse_destination(options.destination)
    prefix = destination.prefix if isinstance(destination, BucketDestination) else ""
    if node.cache.nodes.value.restored_from is not None:
        # The snapshots of the former cluster are there, and are ahead of the restored stores.
        prefix = f"{prefix}/restored-{node.cache.fingerprint:016x}".lstrip("/")
    identity = RepositoryIdentity(
        node.options.cluster_name, node.cache.fingerprint, str(node.options.node_name)
    )
    return SnapshotRepository(
        objects,
        RepositoryLayout(prefix, options.num_retained),
        identity,
        clock=clock,
        rng=node.ports.stream(),
        tasks=node.tasks,
    )


async def _ask_node(node: BaseNode, other: PlainNodeId) -> NodeState:
    return await node.fabric.call(other, GetNodeState(), NodeState, timeout_s=1.0)


def _count_workers(node: BaseNode) -> int:
    nodes = node.cache.nodes.value.all_nodes()
    return sum(Role.WORKER in entry.roles for entry in nodes)


def _log_damage(opened: OpenLogServer | None) -> str | None:
    return None if opened is None else opened.store.corruption.text


def _report_without_processors(
    node: BaseNode, opened: OpenLogServer | None, _: Peer, __: GetNodeState, reply: Reply
) -> None:
    assert node.cache.me is not None
    is_full = not node.disk_watch.has_room
    reply(NodeState(node.cache.me, node.uptime_s, [], is_full, _log_damage(opened)))


# ------------------------------------------------------------ admin


def start_admin(
    node: BaseNode, me: GenerationalNodeId, membership: Membership, log: LogComponents
) -> AdminComponents | None:
    """Start the controller, and build the services for operators."""
    if not node.has_role(Role.ADMIN):
        return None
    interval_ms = node.options.admin.heartbeat_interval_ms
    collector = ClusterStateCollector(
        node.cache, membership, node.fabric, membership.clock, interval_ms
    )
    hosts = max(len(set(node.options.metadata_client.addresses)), node.forming.nodes_known)
    controller = Controller(
        me,
        node.cache,
        membership,
        collector,
        node.client.patient(),
        node.fabric,
        membership.clock,
        enabled=not node.options.admin.disable_cluster_controller,
        nodes_expected=hosts * (node.options.members or 1),
        options=node.live.part(lambda options: options.worker),
    )
    cluster_ctrl = ClusterCtrl(
        node.cache,
        collector,
        controller,
        log.bifrost,
        node.client,
        membership.clock,
        SnapshotRequests(collector, node.fabric),
        membership.states,
    )
    sources = ClusterContext(node.cache, membership, collector, node.client, node.fabric)
    query_service = QueryService(cluster_engine(sources, node.queries))
    if node.queries.processes is not None:
        node.tasks.spawn(TaskKind.BACKGROUND, "query processes", node.queries.processes.run())
    collector.start(node.tasks)
    controller.start(node.tasks)
    retirements = RetirementService(node.cache, node.client, log.bifrost, node.fabric, membership)
    return AdminComponents(controller, cluster_ctrl, sources, query_service, retirements)

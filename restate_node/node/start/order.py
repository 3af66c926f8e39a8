"""Starts the parts of a node in order, and returns them as a `RunningNode`.

    [metadata server] ─▶ provision, restore? ─▶ join ─▶ sync ─▶ membership ─▶ [log server] ─▶ log
                      ─▶ [worker] ─▶ [admin]

The roles of the node decide which parts in brackets exist; `node.start_roles` starts those. A stop
can cancel the start at any `await`. So a part that needs more than the end of its tasks adds itself
to `leaving` or `closing` of the node as soon as it exists.
"""

from __future__ import annotations

from functools import partial
from math import inf
from typing import cast

from restate_node.bifrost.auto_reconfiguration import AutoReconfigurer
from restate_node.bifrost.chain_writer import ChainWriter
from restate_node.bifrost.failover import Failover, alive_in
from restate_node.bifrost.log import Bifrost
from restate_node.bifrost.replicated.provider import ReplicatedProvider
from restate_node.bifrost.rereplicator import Rereplicator
from restate_node.cluster.demotion_monitor import follow_links
from restate_node.cluster.isolation_monitor import IsolationMonitor
from restate_node.cluster.membership import Membership
from restate_node.cluster.partition_client import PartitionClient
from restate_node.node import demotion, start_roles
from restate_node.node.core import BaseNode
from restate_node.node.health import step_down as disk_failover
from restate_node.node.health.disk_monitor import DiskMonitor
from restate_node.node.identity.clone_check import refuse_clone
from restate_node.node.identity.marker import NodeMarker
from restate_node.node.parts import LogComponents, RunningNode
from restate_node.node.serving.node_rows import LocalRowReader
from restate_node.node.start.join import BootContext, complete, default_configuration, enter_cluster
from restate_node.node.start.restore import Restorer
from restate_node.protocol.disk_health import hung_disks
from restate_node.protocol.joining import JoinResult
from restate_node.protocol.log.sequencer import SequencerOptions
from restate_node.roles.log_server.service import LogServerState
from restate_node.runtime.task_center import TaskKind
from restate_node.runtime.watch import Watch
from restate_node.types.backoff import Backoff
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.messages.node_rows import ReadNodeRows
from restate_node.types.nodes import NodesConfiguration


async def boot(node: BaseNode, restorer: Restorer) -> RunningNode:
    """Join the cluster and start the roles of the node. Raises BootError."""
    node.tasks.spawn(TaskKind.BACKGROUND, "disk space", node.disk_watch.run())
    if node.inferred.is_name_stored:
        await refuse_clone(node)
    node.fabric.seek_detours()
    if node.metadata_server is not None:
        await node.metadata_server.start()
    joined = await _join(node, restorer)
    me = joined.me
    membership = _start_membership(node, me)
    node.workers.join_cluster(me, node.fabric, membership.alive, node.ports.disk)
    calls = PartitionClient(node.cache, membership, node.fabric)
    calls.start(node.tasks)
    isolation = IsolationMonitor(node.cache, membership)
    node.tasks.spawn(TaskKind.MEMBERSHIP, "contact", isolation.run())
    node.tasks.spawn(TaskKind.MEMBERSHIP, "demotion", follow_links(me.id, node.cache, membership))
    opened = await start_roles.open_log_server(node, has_moved=joined.has_moved)
    await membership.compare_clocks()
    log = _start_log(node, membership)
    disk = DiskMonitor(node, membership)
    running = RunningNode(
        membership,
        calls,
        isolation,
        disk,
        log,
        log_server=opened and start_roles.with_repairs(node, membership, log, opened),
        worker=start_roles.start_worker(node, me, membership, calls, log, opened, disk),
        admin=start_roles.start_admin(node, me, membership, log),
    )
    _watch_disk(node, me, running)
    node.tasks.spawn(
        TaskKind.WORKER, "step down", demotion.step_down(running, node.metadata_server)
    )
    server, workers = opened and opened.server, node.workers.local
    own = LocalRowReader(
        me,
        lambda: node.address.applied_to(node.live.options),
        log.bifrost,
        server,
        workers,
        node.cache.schema,
    )
    node.fabric.router.on(ReadNodeRows, own.answer)
    membership.ready()
    return running


async def _join(node: BaseNode, restorer: Restorer) -> JoinResult:
    """Join the cluster, and read the metadata. If a crash interrupted provisioning, complete it."""
    options, ports = node.options, node.ports
    context = BootContext(
        options,
        node.cache,
        node.client.patient(),
        ports.clock,
        ports.stream(),
        node.forming,
        node.metadata_server,
        node.reachability,
        node.has_joined_before,
    )
    is_new = not node.belongs_to_cluster()
    polling = restorer.begin()
    joined = await enter_cluster(context)
    if polling is not None:
        polling.cancel()
    node.fabric.greet_again()
    name = str(options.node_name)
    marker = NodeMarker(ports.disk, options.cluster_name, name, node.cache.fingerprint)
    await marker.write(node.cluster_format())
    node.tasks.spawn(TaskKind.METADATA_SYNC, "data format", _follow_format(node, marker))
    await node.sync.refresh()
    is_restored = node.cache.nodes.value.restored_from is not None
    if not is_new and not is_restored and not node.cache.partition_table.value.version:
        await complete(context, default_configuration(options))
    node.tasks.spawn(TaskKind.METADATA_SYNC, "metadata sync", node.sync.run())
    if node.address.automatic:
        node.tasks.spawn(TaskKind.METADATA_SYNC, "own address", node.reachability.follow_cluster())
    await restorer.complete()
    return joined


async def _follow_format(node: BaseNode, marker: NodeMarker) -> None:
    """Raise the format in the marker when the cluster begins to write a new one, which happens
    when its last node is upgraded.
    """
    while True:
        revision = node.cache.nodes.revision
        await marker.write(node.cluster_format())
        await node.cache.nodes.changed(revision)


def _start_membership(node: BaseNode, me: GenerationalNodeId) -> Membership:
    nodes = cast("Watch[NodesConfiguration | None]", node.cache.nodes)
    membership = Membership(
        me,
        node.fabric,
        nodes,
        node.options.gossip,
        node.ports.clock,
        node.ports.stream(),
        lambda: not node.disk_watch.has_room,
        node.cluster_format,
        lambda: node.disk_watch.needs_trim,
    )
    membership.start(node.tasks)
    node.leaving.callback(membership.failing_over)
    return membership


def _watch_disk(node: BaseNode, me: GenerationalNodeId, running: RunningNode) -> None:
    running.disk.start(partial(_store_wait_s, running))
    if running.log_server is not None:
        server = running.log_server.server
        node.disk_watch.log_bytes = lambda: server.size_bytes
        server.reclaimer.is_urgent = lambda: node.disk_watch.is_crowded
        exiting = disk_failover.exit_after_failed_write(node, running.membership, server)
        node.tasks.spawn(TaskKind.LOG_SERVER, "log store monitor", exiting)
    if node.metadata_server is not None:
        leaving = disk_failover.leave_metadata(me.id, running.membership, node.metadata_server)
        node.tasks.spawn(TaskKind.MEMBERSHIP, "metadata leaves a failing disk", leaving)
    if running.worker is not None:
        leaving = disk_failover.leave_partitions(
            me.id, running.membership, running.worker.partitions
        )
        node.tasks.spawn(TaskKind.WORKER, "leaders leave a failing disk", leaving)


def _store_wait_s(running: RunningNode) -> float:
    """The longest present wait for a store, which may lie on another disk than the probes."""
    wait_s = 0.0 if running.worker is None else running.worker.partitions.blocked_s()
    if running.log_server is None:
        return wait_s
    server = running.log_server.server
    return inf if server.state is LogServerState.FAIL_SAFE else max(wait_s, server.writer.syncing_s)


def _start_log(node: BaseNode, membership: Membership) -> LogComponents:
    options = node.options.bifrost
    chain_writer = ChainWriter(node.cache, node.client.patient(), node.ports.stream())
    provider = ReplicatedProvider(
        node.cache,
        node.fabric,
        node.ports.clock,
        node.ports.stream(),
        lambda peer: alive_in(membership, peer),
        SequencerOptions(),
        min(options.record_cache_memory_size_bytes, node.shares.record_cache),
        node.ports.meters,
    )
    backoff = Backoff(
        options.append_retry_min_interval_ms / 1000,
        options.append_retry_max_interval_ms / 1000,
    )
    bifrost = Bifrost(
        node.cache,
        chain_writer,
        provider,
        membership.clock,
        node.ports.stream(),
        backoff,
        membership.full_disks,
        lambda: hung_disks(membership.disk_reports()),
    )
    reconfigurer = AutoReconfigurer(
        bifrost, node.cache, node.ports.stream(), membership.full_disks, lambda: provider.dead
    )
    rereplicator = Rereplicator(
        node.cache, chain_writer, node.fabric, reconfigurer, membership, node.ports.stream()
    )
    failover = Failover(membership, provider, node.fabric)
    node.tasks.spawn(TaskKind.BIFROST, "chain writer", chain_writer.run())
    node.tasks.spawn(TaskKind.BIFROST, "log fail-over", failover.run())
    moving = rereplicator.run(follows_replication=not options.disable_auto_improvement)
    node.tasks.spawn(TaskKind.BIFROST, "segment mover", moving)
    if not options.disable_auto_improvement:
        node.tasks.spawn(TaskKind.BIFROST, "log improvement", reconfigurer.run())
    return LogComponents(bifrost, provider, reconfigurer)

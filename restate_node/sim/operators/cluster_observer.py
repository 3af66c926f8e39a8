"""Records the state of the whole cluster as operators see it: in `status`, and in the metadata.

`say_status` records a node's answer to `restatectl status`. Checkers compare it with the probes.
`survey` records nodes, nodesets, replica sets and leaders at one moment, for the invariants of a
cluster at rest.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.roles.worker.replica.partition_store import store_path
from restate_node.runtime.simulated.store_image import StoreImage
from restate_node.sim.checkers.health_accuracy import STALE_SECONDS
from restate_node.sim.history.cluster import (
    ClusterObserved,
    LogObserved,
    NodeObserved,
    PartitionObserved,
    StatusReported,
)
from restate_node.sim.operators.console import Console, OperationRefused
from restate_node.sim.world import World
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.chains import Logs, ReplicatedSegment
from restate_node.types.messages import processors
from restate_node.types.messages.processors import ProcessorStatus, RunMode
from restate_node.types.nodes import NodesConfiguration
from restate_node.types.partitions import EpochMetadata, PartitionTable
from restate_node.wire.logs import decode_logs
from restate_node.wire.metadata_keys import (
    LOGS_KEY,
    NODES_CONFIGURATION_KEY,
    PARTITION_TABLE_KEY,
    epoch_metadata_key,
)
from restate_node.wire.nodes import decode_nodes_configuration
from restate_node.wire.partitions import decode_epoch_metadata, decode_partition_table
from restate_node.wire.pb.cluster_ctrl_pb2 import ClusterStateRequest
from restate_node.wire.pb.cluster_pb2 import ClusterState, PartitionProcessorStatus, ReplayStatus
from restate_node.wire.pb.cluster_pb2 import RunMode as WireMode
from restate_node.wire.pb.methods import ClusterCtrlSvc


async def read_nodes(console: Console) -> NodesConfiguration:
    """The newest nodes configuration. Raises OperationRefused."""
    return decode_nodes_configuration(await console.read(NODES_CONFIGURATION_KEY))


async def read_logs(console: Console) -> Logs:
    """Read the newest chains of all logs. Raises OperationRefused."""
    return decode_logs(await console.read(LOGS_KEY))


async def read_table(console: Console) -> PartitionTable:
    """The newest partition table. Raises OperationRefused."""
    return decode_partition_table(await console.read(PARTITION_TABLE_KEY))


async def say_status(console: Console) -> None:
    """Ask for the cluster's `status`, and record the answer if there is one."""
    try:
        answer = await console.call(ClusterCtrlSvc.GetClusterState, ClusterStateRequest())
    except OperationRefused:
        return
    recorder = console.world.recorder
    partitions = console.world.options.partitions
    if recorder.now() - console.tails_seen_at > STALE_SECONDS:
        console.tails_seen.clear()  # A replica that has reached such old tails may be far behind.
    console.tails_seen_at = recorder.now()
    healthy = _seems_healthy(answer.cluster_state, partitions, console.tails_seen)
    recorder.add(StatusReported(recorder.now(), healthy))


async def survey(console: Console) -> None:
    """Record the cluster as it is now, if the metadata store answers."""
    try:
        nodes, logs = await read_nodes(console), await read_logs(console)
        table = await read_table(console)
        epochs = {
            partition: decode_epoch_metadata(await console.read(epoch_metadata_key(partition)))
            for partition in sorted(table.partitions)
        }
    except OperationRefused:
        return
    world = console.world
    world.recorder.add(
        ClusterObserved(
            world.recorder.now(),
            tuple(_nodes(world, nodes)),
            tuple(_logs(logs)),
            tuple(_partition(world, number, epoch) for number, epoch in epochs.items()),
            logs.configuration.replication.copies,
            len(world.hosts) if table.replication is None else table.replication.copies,
            _voters(world),
        )
    )


def leader_of(world: World, partition: int) -> int | None:
    """The node that reports to lead the partition. If several do, the highest epoch wins."""
    leaders = [
        (status.observed_epoch or 0, node)
        for node, status in _replicas(world, partition)
        if status.effective_mode is RunMode.LEADER
    ]
    return max(leaders)[1] if leaders else None


def working_replicas(world: World, partition: int) -> dict[int, StoreImage]:
    """The sound stores of the replicas that have caught up, by node."""
    found: dict[int, StoreImage] = {}
    hosts = {me.id: life.host for life in world.lives if (me := life.node.cache.me)}
    for node, status in _replicas(world, partition):
        image = world.volume(hosts[node]).stores.get(store_path(status.partition))
        if (
            image
            and not image.is_damaged
            and status.replay_status is processors.ReplayStatus.ACTIVE
        ):
            found[node] = image
    return found


def _replicas(world: World, partition: int) -> Iterator[tuple[PlainNodeId, ProcessorStatus]]:
    for life in world.lives:
        me, worker = life.node.cache.me, life.node.partitions
        if worker is None or me is None:
            continue
        for status in worker.statuses():
            if status.partition == partition:
                yield me.id, status


def _seems_healthy(state: ClusterState, partitions: int, tails: dict[int, int]) -> bool:
    """Whether all nodes are alive, all partitions have a leader, and all replicas caught up.

    Under load no replica is at the current tail, so it must only have reached `tails`, the tails of
    the previous status. Therefore a first status, or one after a status with missing nodes, proves
    nothing.
    """
    rows: list[tuple[int, PartitionProcessorStatus]] = [
        row for node in state.nodes.values() for row in node.alive.partitions.items()
    ]
    abreast = all(
        number in tails and row.last_applied_log_lsn.value + 1 >= tails[number]
        for number, row in rows
    )
    there = bool(state.nodes) and all(node.HasField("alive") for node in state.nodes.values())
    tails.clear()
    if there:
        for number, row in rows:
            tails[number] = max(row.target_tail_lsn.value, tails.get(number, 0))
    led = {number for number, row in rows if row.effective_mode == WireMode.LEADER}
    calm = all(row.replay_status == ReplayStatus.ACTIVE for _, row in rows)
    return there and calm and abreast and len(led) == partitions


def _nodes(world: World, nodes: NodesConfiguration) -> Iterator[NodeObserved]:
    living = {life.node.options.node_name for life in world.lives}
    for node in nodes.all_nodes():
        states = (node.storage_state.value, node.worker_state.value)
        yield NodeObserved(node.id, node.name, *states, node.name in living)


def _logs(logs: Logs) -> Iterator[LogObserved]:
    for log, chain in sorted(logs.chains.items()):
        tail = chain.tail
        if isinstance(tail, ReplicatedSegment):
            params = tail.params
            yield LogObserved(log, tail.index, params.replication.copies, params.nodeset)


def _partition(world: World, number: int, epoch: EpochMetadata) -> PartitionObserved:
    leader = leader_of(world, number)
    bound = epoch.leadership_policy.affinity is not None or epoch.leadership_policy.is_frozen
    wanted = tuple(
        node for node, status in _replicas(world, number) if status.planned_mode is RunMode.LEADER
    )
    replicas = tuple(sorted(epoch.replicas))
    working = tuple(sorted(working_replicas(world, number)))
    is_moving = epoch.next is not None
    return PartitionObserved(
        number, replicas, leader, epoch.epoch, bound, wanted, working, is_moving
    )


def _voters(world: World) -> tuple[int, ...]:
    servers = [life.node.metadata_server for life in world.lives]
    replicas = [server.replica for server in servers if server and server.replica]
    return tuple(
        sorted({voter for replica in replicas for voter in replica.voters.created_at_millis})
    )

"""Commands of `restatectl` with random arguments; the nodes must refuse some of them.

Each command applies the same rules as `restatectl` before it asks a node (`types`), and then makes
the same calls. It returns its result in one line, or raises `OperationRefused`.

Nothing here goes beyond what the cluster tolerates, `--force` included: records and partitions
keep two copies once a run may lose one; at most one
log server is declared lost; logs of partitions are trimmed only as far as their snapshots reach.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final

from google.protobuf.message import Message

from restate_node.sim.history.cluster import (
    ReplicationRequested,
    SnapshotTrimRequested,
    TrimRequested,
)
from restate_node.sim.operators.cluster_observer import read_logs, read_nodes, read_table
from restate_node.sim.operators.console import Console, OperationRefused
from restate_node.sim.scenario import DataLossKind
from restate_node.sim.workloads.workload import LOG
from restate_node.types.ids import LogId, PartitionId, PlainNodeId, Version
from restate_node.types.log.storage_rules import (
    unsafe_removal,
    unsafe_storage_change,
    unsafe_worker_change,
)
from restate_node.types.messages.grpc_methods import UnaryMethod
from restate_node.types.nodes import Node, NodesConfiguration, StorageState, WorkerState
from restate_node.types.partitions import (
    EpochMetadata,
    LeadershipPolicy,
    NodeAffinity,
    PlacementPolicy,
)
from restate_node.wire.metadata_keys import NODES_CONFIGURATION_KEY, epoch_metadata_key
from restate_node.wire.nodes import decode_nodes_configuration, encode_nodes_configuration
from restate_node.wire.partitions import decode_epoch_metadata, encode_epoch_metadata
from restate_node.wire.pb import cluster_ctrl_pb2 as ctrl
from restate_node.wire.pb import operator_pb2 as operator
from restate_node.wire.pb.cluster_pb2 import ClusterConfiguration
from restate_node.wire.pb.methods import ClusterCtrlSvc, OperatorSvc

INFEASIBLE: Final = 7
"""A replication that asks for more copies than any simulated cluster has nodes."""
LSN_WORTH_IT: Final = 20


@dataclass(slots=True)
class OperatorState:
    """The console and the state that the simulated operator's commands share."""

    console: Console
    found: Callable[[str], None]
    losses: DataLossKind
    declared_lost: str | None = None
    """The host whose log server the operator has put into `data-loss`."""

    def chance(self, probability: float) -> bool:
        return self.console.rng.random() < probability


Command = Callable[[OperatorState], Awaitable[str]]


# ---------------------------------------------------------------- config set


async def set_configuration(operator_state: OperatorState) -> str:
    """Change replications and nodeset size. Infeasible values must be refused unless forced."""
    rng = operator_state.console.rng
    wanted = await read_configuration(operator_state.console)
    copies = [1 if operator_state.losses is DataLossKind.NONE else 2, 2, 3, INFEASIBLE]
    before, choice, asked = configuration_text(wanted), rng.randrange(3), 0
    if choice == 0:
        asked = rng.choice(copies)
        wanted.bifrost_provider.replication_property.replication_property = str(asked)
    elif choice == 1:
        asked = rng.choice(
            [1, *copies[1:]] if operator_state.losses is DataLossKind.ROT else copies
        )
        wanted.partition_replication.replication_property = str(asked)
        recorder = operator_state.console.world.recorder
        recorder.add(ReplicationRequested(recorder.now(), asked))
    else:
        wanted.bifrost_provider.target_nodeset_size = rng.randrange(5)
    force = operator_state.chance(0.2)
    request = operator.PlanConfigurationRequest(configuration=wanted)
    await operator_state.console.call(OperatorSvc.PlanConfiguration, request)
    await write_configuration(operator_state.console, wanted, force=force)
    text = configuration_text(wanted)
    # What was forced before stays as it is, and may be asked for again.
    was_forced = f"{{node: {INFEASIBLE}}}" in before
    if asked == INFEASIBLE and not force and not was_forced:
        operator_state.found(
            f"config set was not refused although the nodes cannot satisfy it: {text}"
        )
    return f"config set {text}{' --force' if force else ''}"


async def read_configuration(console: Console) -> ClusterConfiguration:
    """Read the cluster configuration, as `config get` does. Raises OperationRefused."""
    answer = await console.call(
        ClusterCtrlSvc.GetClusterConfiguration, ctrl.GetClusterConfigurationRequest()
    )
    wanted = ClusterConfiguration()
    wanted.CopyFrom(answer.cluster_configuration)
    return wanted


async def write_configuration(
    console: Console, wanted: ClusterConfiguration, *, force: bool
) -> None:
    """Write the cluster configuration, as `config set` does. Raises OperationRefused."""
    if force:
        forced = operator.SetConfigurationRequest(configuration=wanted, force=True)
        await console.call(OperatorSvc.SetConfiguration, forced)
    else:
        plain = ctrl.SetClusterConfigurationRequest(cluster_configuration=wanted)
        await console.call(ClusterCtrlSvc.SetClusterConfiguration, plain)


def configuration_text(configuration: ClusterConfiguration) -> str:
    """Format the replications and the nodeset size as one line."""
    provider = configuration.bifrost_provider
    return (
        f"log {provider.replication_property.replication_property}, partition "
        f"{configuration.partition_replication.replication_property}, "
        f"nodeset {provider.target_nodeset_size}"
    )


# ---------------------------------------------------------------- nodes


async def set_storage_state(operator_state: OperatorState) -> str:
    """Set a log server to read-only and back, or force `data-loss` although it lost nothing."""
    nodes = await read_nodes(operator_state.console)
    node = operator_state.console.rng.choice(nodes.all_nodes())
    state = operator_state.console.rng.choice([StorageState.READ_ONLY, StorageState.READ_WRITE])
    may_declare = operator_state.losses is DataLossKind.NONE and operator_state.declared_lost in (
        None,
        node.name,
    )
    if may_declare and operator_state.chance(0.2):
        return await _declare_lost(operator_state, node)
    await change_storage_state(operator_state.console, node, state)
    return f"nodes set-storage-state {node.name} {state.value}"


async def change_storage_state(console: Console, node: Node, state: StorageState) -> None:
    """Set the storage state of a node, with all checks. Raises OperationRefused."""
    _refuse(unsafe_storage_change(node, state))
    request = operator.PlanStorageStatesRequest(nodes=[node.id], storage_state=state.value)
    plan = await console.call(OperatorSvc.PlanStorageStates, request)
    _refuse(plan.refusal if plan.HasField("refusal") else None)
    await edit_node(console, node, lambda present: replace(present, storage_state=state))


async def _declare_lost(operator_state: OperatorState, node: Node) -> str:
    """Set a log server to `data-loss`.

    A node refuses to start in that state, so its exit is expected.
    """
    operator_state.console.world.excuse(node.name, True)
    operator_state.declared_lost = node.name
    await edit_node(
        operator_state.console,
        node,
        lambda present: replace(present, storage_state=StorageState.DATA_LOSS),
    )
    return f"nodes set-storage-state {node.name} data-loss --force"


async def set_worker_state(operator_state: OperatorState) -> str:
    """Set a worker to draining and back."""
    nodes = await read_nodes(operator_state.console)
    node = operator_state.console.rng.choice(nodes.all_nodes())
    state = operator_state.console.rng.choice([WorkerState.DRAINING, WorkerState.ACTIVE])
    await change_worker_state(operator_state.console, node, state)
    return f"nodes set-worker-state {node.name} {state.value}"


async def change_worker_state(console: Console, node: Node, state: WorkerState) -> None:
    """Set the worker state of a node, with all checks. Raises OperationRefused."""
    _refuse(unsafe_worker_change(node, state))
    request = operator.PlanWorkerStatesRequest(nodes=[node.id], worker_state=state.value)
    plan = await console.call(OperatorSvc.PlanWorkerStates, request)
    _refuse(plan.refusal if plan.HasField("refusal") else None)
    await edit_node(console, node, lambda present: replace(present, worker_state=state))


async def remove_node(operator_state: OperatorState) -> str:
    """Try to remove a node. That must be refused, because all nodes of a run hold data."""
    nodes, logs = await read_nodes(operator_state.console), await read_logs(operator_state.console)
    node = operator_state.console.rng.choice(nodes.all_nodes())
    reason = unsafe_removal(node, logs)
    if reason is None:
        operator_state.found(
            f"nodes remove {node.name} would be allowed, although the cluster needs it"
        )
    _refuse(reason)
    return f"nodes remove {node.name}"


async def edit_node(console: Console, judged: Node, change: Callable[[Node], Node]) -> None:
    """Apply `change` to a node's entry in the nodes configuration.

    Raises OperationRefused, also if the node has restarted since `judged` was read.
    """

    def changed(nodes: NodesConfiguration) -> NodesConfiguration | None:
        present = nodes.find(judged.current_generation)
        if present is None:
            raise OperationRefused(f"{judged.name} restarted meanwhile")
        if (after := change(present)) == present:
            return None
        result = nodes.updated(after, nodes.modified_at)
        return replace(result, version=Version(nodes.version + 1))

    await console.edit(
        NODES_CONFIGURATION_KEY, decode_nodes_configuration, encode_nodes_configuration, changed
    )


# ---------------------------------------------------------------- logs


async def reconfigure(operator_state: OperatorState) -> str:
    """Open a new segment, sometimes with a nodeset, a sequencer, or a wrong segment index."""
    rng, console = operator_state.console.rng, operator_state.console
    log = await _some_log(operator_state)
    extension = ctrl.ChainExtension(provider="replicated")
    if operator_state.chance(0.5):
        nodes = (await read_nodes(console)).all_nodes()
        chosen = rng.sample(nodes, rng.randint(2, len(nodes)))
        for node in chosen:
            extension.nodeset.add(id=node.id)
        extension.replication.replication_property = "2"
        if operator_state.chance(0.5):
            extension.sequencer.id = rng.choice(nodes).id
    if operator_state.chance(0.1):
        extension.segment_index = rng.randrange(3)
    request = ctrl.SealAndExtendChainRequest(log_id=log, extension=extension)
    await console.call(ClusterCtrlSvc.SealAndExtendChain, request)
    return f"logs reconfigure {log} [{', '.join(f'N{n.id}' for n in extension.nodeset)}]"


async def seal(operator_state: OperatorState) -> str:
    """End the log with a marker; the next append opens a new segment."""
    log = await _some_log(operator_state)
    request = ctrl.SealChainRequest(log_id=log, context={"reason": "simulated"})
    await operator_state.console.call(ClusterCtrlSvc.SealChain, request)
    return f"logs seal {log}"


async def trim(operator_state: OperatorState) -> str:
    """Trim the clients' log in its older half, or a partition's log as far as it is archived."""
    console = operator_state.console
    log = await _some_log(operator_state)
    if log == LOG:
        found = await console.call(ClusterCtrlSvc.FindTail, ctrl.FindTailRequest(log_id=log))
        limit = found.tail_lsn // 2
    else:
        limit = archived(operator_state, log)
    if limit < LSN_WORTH_IT:
        raise OperationRefused(f"log {log} has nothing to trim")
    point = console.rng.randint(1, limit)
    recorder = console.world.recorder
    recorder.add(TrimRequested(recorder.now(), log, point))
    request = ctrl.TrimLogRequest(log_id=log, trim_point=point)
    await console.call(ClusterCtrlSvc.TrimLog, request)
    return f"logs trim {log} {point}"


def archived(operator_state: OperatorState, partition: int) -> int:
    """The LSN that every snapshot of a partition in the bucket reaches."""
    return operator_state.console.world.bucket_watch.archived.get(partition, 0)


async def _some_log(operator_state: OperatorState) -> LogId:
    logs = await read_logs(operator_state.console)
    return operator_state.console.rng.choice(
        [LOG, *sorted(log for log in logs.chains if log != LOG)]
    )


# ---------------------------------------------------------------- partitions


async def create_snapshot(operator_state: OperatorState) -> str:
    """Take a snapshot of one partition, and sometimes trim its log, too."""
    console = operator_state.console
    partition = console.rng.choice(sorted((await read_table(console)).partitions))
    trims = operator_state.chance(0.3)
    if trims:
        recorder = console.world.recorder
        recorder.add(SnapshotTrimRequested(recorder.now(), partition))
    request = ctrl.CreatePartitionSnapshotRequest(partition_id=partition, trim_log=trims)
    created = await console.call(ClusterCtrlSvc.CreatePartitionSnapshot, request)
    trimmed = " --trim-log" if trims else ""
    return f"snapshots create-snapshot {partition}{trimmed}: LSN {created.min_applied_lsn}"


async def lead(operator_state: OperatorState) -> str:
    """Pin, unpin, freeze or unfreeze the leadership of a partition."""
    rng = operator_state.console.rng
    verb = rng.choice(["pin", "pin", "unpin", "freeze", "unfreeze"])

    def change(present: EpochMetadata) -> EpochMetadata:
        policy = present.leadership_policy
        match verb:
            case "pin":
                replicas = sorted(present.replicas)
                if not replicas:
                    raise OperationRefused("the partition is nowhere yet")
                policy = replace(policy, affinity=NodeAffinity(PlainNodeId(rng.choice(replicas))))
            case "unpin":
                policy = replace(policy, affinity=None)
            case "freeze":
                policy = replace(policy, freeze_reason="simulated")
            case _:
                policy = replace(policy, freeze_reason=None)
        return _with_leadership(present, policy)

    partition = await change_partition(operator_state.console, change)
    return f"partitions leadership {verb} {partition}"


async def place(operator_state: OperatorState) -> str:
    """Freeze or unfreeze the replica set of a partition."""
    verb = operator_state.console.rng.choice(["freeze", "unfreeze"])
    reason = "simulated" if verb == "freeze" else None

    def change(present: EpochMetadata) -> EpochMetadata:
        policy = PlacementPolicy(reason)
        same = policy == present.placement_policy
        return present if same else present.with_placement_policy(policy)

    partition = await change_partition(operator_state.console, change)
    return f"partitions placement {verb} {partition}"


async def change_partition(
    console: Console,
    change: Callable[[EpochMetadata], EpochMetadata],
    partition: PartitionId | None = None,
) -> PartitionId:
    """Edit the epoch metadata of one partition, any if None, and tell the controller."""
    table = await read_table(console)
    number = console.rng.choice(sorted(table.partitions)) if partition is None else partition

    def changed(present: EpochMetadata) -> EpochMetadata | None:
        after = change(present)
        return None if after.version == present.version else after

    await console.edit(
        epoch_metadata_key(number),
        decode_epoch_metadata,
        lambda metadata: encode_epoch_metadata(metadata, number),
        changed,
    )
    request = ctrl.SyncEpochMetadataRequest(partition_ids=[number])
    with suppress(OperationRefused):  # The controller rereads it within seconds anyway.
        await console.call(ClusterCtrlSvc.SyncEpochMetadata, request)
    return number


def free_partition(present: EpochMetadata) -> EpochMetadata:
    """The epoch metadata without a pinned or frozen leadership and without a frozen replica set."""
    freed = _with_leadership(present, LeadershipPolicy())
    if freed.placement_policy.is_frozen:
        freed = freed.with_placement_policy(PlacementPolicy())
    return freed


def _with_leadership(present: EpochMetadata, policy: LeadershipPolicy) -> EpochMetadata:
    if policy == present.leadership_policy:
        return present
    return present.with_leadership_policy(policy)


# ---------------------------------------------------------------- nonsense


async def nonsense(operator_state: OperatorState) -> str:
    """Send a request that every node must refuse with a status, at any time."""
    method, request = operator_state.console.rng.choice(NONSENSE)
    try:
        await operator_state.console.call(method, request)
    except OperationRefused as refusal:
        return f"{method.name} is refused: {refusal}"
    asked = str(request).replace("\n", " ")
    operator_state.found(f"{method.path} ({asked}) was not refused")
    return "nonsense"


NONSENSE: Final[Sequence[tuple[UnaryMethod[Any, Any], Message]]] = (
    (ClusterCtrlSvc.DescribeLog, ctrl.DescribeLogRequest(log_id=777)),
    (ClusterCtrlSvc.FindTail, ctrl.FindTailRequest(log_id=4_000_000_000)),
    (ClusterCtrlSvc.TrimLog, ctrl.TrimLogRequest(log_id=777, trim_point=5)),
    (ClusterCtrlSvc.SealChain, ctrl.SealChainRequest(log_id=777)),
    (ClusterCtrlSvc.SealChain, ctrl.SealChainRequest(log_id=0, tail_lsn=0)),
    (ClusterCtrlSvc.CreatePartitionSnapshot, ctrl.CreatePartitionSnapshotRequest(partition_id=99)),
    (
        ClusterCtrlSvc.CreatePartitionSnapshot,
        ctrl.CreatePartitionSnapshotRequest(partition_id=0, min_target_lsn=1 << 40),
    ),
    (ClusterCtrlSvc.SetClusterConfiguration, ctrl.SetClusterConfigurationRequest()),
    (
        OperatorSvc.PlanStorageStates,
        operator.PlanStorageStatesRequest(nodes=[99], storage_state="read-only"),
    ),
    (
        OperatorSvc.PlanWorkerStates,
        operator.PlanWorkerStatesRequest(nodes=[1], worker_state="lazy"),
    ),
)


def _refuse(reason: str | None) -> None:
    if reason is not None:
        raise OperationRefused(reason)


COMMANDS: Final[Sequence[tuple[Command, int]]] = (
    (set_configuration, 3),
    (set_storage_state, 3),
    (set_worker_state, 2),
    (remove_node, 1),
    (reconfigure, 3),
    (seal, 2),
    (trim, 2),
    (create_snapshot, 3),
    (lead, 3),
    (place, 1),
    (nonsense, 2),
)
"""The operator's commands, each with its weight in the random choice."""
WITHOUT_A_HOST: Final = tuple(
    (command, weight * 5 if command is set_configuration else weight)
    for command, weight in COMMANDS
    if command not in (reconfigure, set_storage_state)
)
"""The commands for runs that lose a host. A nodeset of only two could need that host until it is
retired."""

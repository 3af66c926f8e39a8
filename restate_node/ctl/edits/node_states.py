"""Setting the states of nodes, and removing nodes: checks, then one write of the configuration.

    transition rules ─▶ remaining nodes ─▶ plan of the cluster ─▶ read-modify-write

The rules are pure (`types.log.storage_rules`). Only the nodes can plan where logs and partitions
would move. Restate's own servers have no such service, so only the rules apply there.

A node is changed only if it still has the generation and the state that were checked. If it
restarts or changes in between, the command fails, and the operator repeats it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from operator import attrgetter

from restate_node.ctl.command import Session
from restate_node.ctl.edits.epochs import read_epochs
from restate_node.ctl.edits.metadata_store import NODES, edit
from restate_node.ctl.errors import CtlError
from restate_node.ctl.node_lists import known_nodes
from restate_node.ctl.output.render import Cell, Json, Report, Style
from restate_node.types.ids import PlainNodeId, Version, nodes_text, plain_text
from restate_node.types.log.chains import Logs, ProviderKind
from restate_node.types.log.storage_rules import (
    new_nodeset_candidates,
    new_replica_candidates,
    shortage,
    unsafe_removal,
    unsafe_storage_change,
    unsafe_worker_change,
)
from restate_node.types.nodes import Node, NodesConfiguration, Role, StorageState, WorkerState
from restate_node.wire.pb.methods import OperatorSvc
from restate_node.wire.pb.operator_pb2 import PlanStorageStatesRequest, PlanWorkerStatesRequest

FORCE_HINT = "; --force does it all the same"


async def set_storage_states(
    session: Session, wanted: Sequence[PlainNodeId], state: StorageState, line: str, *, force: bool
) -> Report:
    """Set the state of log servers. Raises CtlError if unsafe. For `line`, see `_set_states`."""
    nodes = known_nodes(wanted, await session.cluster.nodes_configuration())
    warnings: tuple[str, ...] = ()
    if not force:
        _refuse(unsafe_storage_change(node, state) for node in nodes)
        warnings = await _check_logs(session, nodes, state)
    return await _set_states(session, nodes, state, line, warnings)


async def set_worker_states(
    session: Session, wanted: Sequence[PlainNodeId], state: WorkerState, *, force: bool
) -> Report:
    """Set the state of workers. Raises CtlError if the change is unsafe."""
    nodes = known_nodes(wanted, await session.cluster.nodes_configuration())
    if not force:
        _refuse(unsafe_worker_change(node, state) for node in nodes)
        await _check_partitions(session, nodes, state)
    return await _set_states(
        session, nodes, state, "{} worker-state has been updated from {} to {}"
    )


async def remove_nodes(session: Session, wanted: Sequence[PlainNodeId]) -> tuple[PlainNodeId, ...]:
    """Replace nodes by tombstones after a question. Raises CtlError if one is still needed."""
    cluster = session.cluster
    configuration = await cluster.nodes_configuration()
    wanted = [node for node in wanted if not configuration.is_tombstone(node)]
    nodes = known_nodes(wanted, configuration)
    logs = await cluster.logs()
    _refuse(unsafe_removal(node, logs) for node in nodes)
    for node in nodes:
        if left := [one.id for one in configuration.further_members(node) if one.id not in wanted]:
            raise CtlError(
                f"{plain_text(node.id)} runs the further members {nodes_text(left)}: remove them "
                f"with it, or use `restatectl nodes retire {node.id}`"
            )
    await _refuse_replicas(session, nodes)
    names = ", ".join(plain_text(node.id) for node in nodes)
    if nodes:
        session.require(f"Remove {names} from the cluster permanently?")
    lives = {node.id: node.current_generation for node in nodes}

    def change(present: NodesConfiguration | None) -> NodesConfiguration | None:
        result = _existing(present)
        version = result.version
        for node_id, life in lives.items():
            node = result.node(node_id)
            if node is None:
                continue
            if node.current_generation != life:
                raise CtlError(f"{plain_text(node_id)} restarted meanwhile: it is not removed")
            result = result.removed(node_id, result.modified_at)
        changed = result.version != version
        return replace(result, version=Version(version + 1)) if changed else None

    await edit(cluster, NODES, change)
    return tuple(lives)


def storage_cell(state: str) -> Cell:
    """A storage state, coloured unless it is read-write."""
    styles = {StorageState.READ_WRITE: Style.PLAIN, StorageState.DATA_LOSS: Style.BAD}
    return Cell(state, styles.get(StorageState(state), Style.WARNING))


def lost_nodesets(
    configuration: NodesConfiguration, logs: Logs, without: Iterable[PlainNodeId]
) -> str | None:
    """Why no new nodeset could be made without these log servers, if it can be with them."""
    provider = logs.configuration
    if provider.kind is not ProviderKind.REPLICATED:
        return None
    gone = frozenset(without)
    before = new_nodeset_candidates(configuration.all_nodes())
    after = [node for node in before if node.id not in gone]
    lacking = shortage(provider.replication, after)
    if lacking is None or shortage(provider.replication, before) is not None:
        return None
    return (
        "Safety-check failed: lost the ability to generate nodesets: not enough candidate nodes to "
        f"satisfy the replication factor; {lacking}{FORCE_HINT}"
    )


# ---------------------------------------------------------------- checks


async def _check_logs(
    session: Session, nodes: Sequence[Node], state: StorageState
) -> tuple[str, ...]:
    """Returns warnings. Raises CtlError if logs would stop, or records might be lost."""
    changing = [node.id for node in nodes if node.storage_state is not state]
    if state is StorageState.READ_WRITE or not changing:
        return ()
    configuration = await session.cluster.nodes_configuration()
    _refuse([lost_nodesets(configuration, await session.cluster.logs(), changing)])
    request = PlanStorageStatesRequest(nodes=changing, storage_state=state.value)
    plan = await session.cluster.try_if_supported(OperatorSvc.PlanStorageStates, request)
    if plan is not None and plan.HasField("refusal"):
        raise CtlError(f"{plan.refusal}{FORCE_HINT}")
    return () if plan is None else tuple(plan.warnings)


async def _check_partitions(session: Session, nodes: Sequence[Node], state: WorkerState) -> None:
    """Raise CtlError if the remaining workers could not run the partitions."""
    changing = [node.id for node in nodes if node.worker_state is not state]
    if state is WorkerState.ACTIVE or not changing:
        return
    table = await session.cluster.partition_table()
    if table.replication is not None:
        configuration = await session.cluster.nodes_configuration()
        before = new_replica_candidates(configuration.all_nodes())
        lacking = shortage(table.replication, [n for n in before if n.id not in changing])
        if lacking is not None and shortage(table.replication, before) is None:
            text = "Safety-check failed: lost the ability to place partitions"
            raise CtlError(f"{text}: {lacking}{FORCE_HINT}")
    request = PlanWorkerStatesRequest(nodes=changing, worker_state=state.value)
    plan = await session.cluster.try_if_supported(OperatorSvc.PlanWorkerStates, request)
    if plan is not None and plan.HasField("refusal"):
        raise CtlError(f"{plan.refusal}{FORCE_HINT}")


async def _refuse_replicas(session: Session, nodes: Sequence[Node]) -> None:
    """Raise CtlError if a partition still runs on one of these nodes."""
    if not any(node.has_role(Role.WORKER) for node in nodes):
        return
    leaving = {node.id for node in nodes}
    for epoch in await read_epochs(session, None):
        partition, metadata = epoch.subject, epoch.answer
        if isinstance(metadata, CtlError):
            raise metadata
        if metadata is not None and (needed := sorted(leaving & metadata.replicas)):
            raise CtlError(
                f"{plain_text(needed[0])} is a replica of partition {partition}: use `restatectl "
                f"nodes set-worker-state --node {needed[0]} --worker-state draining` and wait"
            )


def _refuse(reasons: Iterable[str | None]) -> None:
    for reason in reasons:
        if reason is not None:
            raise CtlError(reason)


# ---------------------------------------------------------------- write


async def _set_states(
    session: Session,
    nodes: Sequence[Node],
    state: StorageState | WorkerState,
    line: str,
    warnings: Sequence[str] = (),
) -> Report:
    """Write all states in one version. `line` formats a node, its old state and the new one."""
    field = "storage_state" if isinstance(state, StorageState) else "worker_state"
    state_of = attrgetter(field)

    def change(present: NodesConfiguration | None) -> NodesConfiguration | None:
        before = _existing(present)
        for checked in nodes:
            name, node = plain_text(checked.id), before.find(checked.current_generation)
            if node is None:
                raise CtlError(f"{name} restarted or was removed meanwhile: try again")
            if state_of(node) not in (state_of(checked), state):
                raise CtlError(f"the state of {name} changed meanwhile: try again")
        after = before.edited([n.id for n in nodes], lambda node: replace(node, **{field: state}))
        return None if after == before else replace(after, version=Version(before.version + 1))

    await edit(session.cluster, NODES, change)
    rows = [(plain_text(node.id), state_of(node).value, state.value) for node in nodes]
    documents: Json = [{"node": node, "before": old, "after": new} for node, old, new in rows]
    lines = (*(line.format(*row) for row in rows), *(f"Warning: {text}" for text in warnings))
    return Report({"nodes": documents, "warnings": warnings}, lines)


def _existing(present: NodesConfiguration | None) -> NodesConfiguration:
    if present is None:
        raise CtlError("the cluster has no nodes configuration: provision it first")
    return present

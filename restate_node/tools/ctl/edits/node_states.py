"""Sets the states of log servers and workers, in one write of the nodes configuration.

    read ─▶ transition rules ─▶ remaining nodes ─▶ plan of the cluster ─▶ write ─▶ check again
     ▲                                                                      │
     └────────────────────── another version is there ◀─────────────────────┘

The rules are pure (`types.log.storage_rules`). Only the nodes can plan where logs and partitions
would move. Restate's own servers have no such service, so only the rules apply there.

If other nodes change before the write, the checks run again. If a named node restarts or gets
another state, the command fails. `replication_check` covers a change of the replication.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from operator import attrgetter

from restate_node.tools.ctl.command import Session
from restate_node.tools.ctl.edits.compare_and_swap import NODES, edit_async, provisioned
from restate_node.tools.ctl.edits.replication_check import (
    conflict_after_write,
    log_shortage,
    partition_shortage,
)
from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ctl.node_lists import known_nodes
from restate_node.tools.ctl.output.render import Cell, Json, Report, Style
from restate_node.types.ids import PlainNodeId, Version, plain_text
from restate_node.types.log.chains import Logs, ProviderKind
from restate_node.types.log.storage_rules import (
    new_nodeset_candidates,
    new_replica_candidates,
    shortage,
    unsafe_storage_change,
    unsafe_worker_change,
)
from restate_node.types.nodes import (
    MetadataServerState,
    Node,
    NodesConfiguration,
    StorageState,
    WorkerState,
)
from restate_node.wire.pb.methods import OperatorSvc
from restate_node.wire.pb.operator_pb2 import PlanStorageStatesRequest, PlanWorkerStatesRequest

FORCE_HINT = "; --force does it all the same"

State = StorageState | WorkerState
Check = Callable[[NodesConfiguration], Awaitable[None]]
"""Raises CtlError if the change is unsafe for this stored configuration."""


async def set_storage_states(
    session: Session, wanted: Sequence[PlainNodeId], state: StorageState, line: str, *, force: bool
) -> Report:
    """Set the state of log servers. Raises CtlError if unsafe. For `line`, see `_report`."""
    cluster, warnings = session.cluster, list[str]()
    nodes = known_nodes(wanted, await cluster.nodes_configuration())
    if not force:
        _refuse(unsafe_storage_change(node, state) for node in nodes)
    leaving = [node.id for node in nodes if node.storage_state is not state]

    async def check(stored: NodesConfiguration) -> None:
        warnings[:] = await _check_logs(session, stored, leaving, state)

    is_checked = bool(leaving) and not force and state is not StorageState.READ_WRITE
    written = await _write(session, nodes, state, check if is_checked else None)
    if is_checked:
        replication = (await cluster.logs()).configuration.replication
        if problem := await log_shortage(cluster, written, replication):
            raise conflict_after_write(problem, _undo(nodes, state))
    return _report(nodes, state, line, warnings)


async def set_worker_states(
    session: Session, wanted: Sequence[PlainNodeId], state: WorkerState, *, force: bool
) -> Report:
    """Set the state of workers. Raises CtlError if the change is unsafe."""
    cluster = session.cluster
    nodes = known_nodes(wanted, await cluster.nodes_configuration())
    if not force:
        _refuse(unsafe_worker_change(node, state) for node in nodes)
    leaving = [node.id for node in nodes if node.worker_state is not state]

    async def check(stored: NodesConfiguration) -> None:
        await _check_partitions(session, stored, leaving, state)

    is_checked = bool(leaving) and not force and state is not WorkerState.ACTIVE
    written = await _write(session, nodes, state, check if is_checked else None)
    if is_checked:
        replication = (await cluster.partition_table()).replication
        if problem := await partition_shortage(cluster, written, replication):
            raise conflict_after_write(problem, _undo(nodes, state))
    return _report(nodes, state, "{} worker-state has been updated from {} to {}")


def undo_commands(was: Node, node: Node) -> Iterator[str]:
    """The commands of `restatectl` that give a node its former states back."""
    name, storage, worker = plain_text(node.id), was.storage_state, was.worker_state
    if node.worker_state is not worker:
        force = " --force" * bool(unsafe_worker_change(node, worker))
        yield f"nodes set-worker-state --node {name} --worker-state {worker.value}{force}"
    if node.storage_state is not storage:
        if node.storage_state in (StorageState.GONE, StorageState.DATA_LOSS):
            yield f"replicated-loglet repair --node {name}"
        else:
            force = " --force" * bool(unsafe_storage_change(node, storage))
            options = f"--node {name} --storage-state {storage.value}{force}"
            yield f"nodes set-storage-state {options}"
    voter = MetadataServerState.MEMBER
    if was.metadata_server_state is voter and node.metadata_server_state is not voter:
        yield f"metadata-server add-node {name}"


def storage_cell(state: str) -> Cell:
    """A storage state, coloured unless it is read-write."""
    styles = {StorageState.READ_WRITE: Style.PLAIN, StorageState.DATA_LOSS: Style.BAD}
    return Cell(state, styles.get(StorageState(state), Style.WARNING))


def lost_nodesets(
    configuration: NodesConfiguration, logs: Logs, without: Iterable[PlainNodeId]
) -> str | None:
    """An error text if new nodesets are possible now, but not without these log servers."""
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
    session: Session, stored: NodesConfiguration, nodes: Sequence[PlainNodeId], state: StorageState
) -> tuple[str, ...]:
    """Check that the logs tolerate this change of storage states, and return warnings.

    Raises CtlError if logs would stop, or records might be lost.
    """
    _refuse([lost_nodesets(stored, await session.cluster.logs(), nodes)])
    request = PlanStorageStatesRequest(nodes=nodes, storage_state=state.value)
    plan = await session.cluster.try_if_supported(OperatorSvc.PlanStorageStates, request)
    if plan is not None and plan.HasField("refusal"):
        raise CtlError(f"{plan.refusal}{FORCE_HINT}")
    return () if plan is None else tuple(plan.warnings)


async def _check_partitions(
    session: Session, stored: NodesConfiguration, nodes: Sequence[PlainNodeId], state: WorkerState
) -> None:
    """Raise CtlError if the remaining workers could not run the partitions."""
    table = await session.cluster.partition_table()
    if table.replication is not None:
        before = new_replica_candidates(stored.all_nodes())
        lacking = shortage(table.replication, [n for n in before if n.id not in nodes])
        if lacking is not None and shortage(table.replication, before) is None:
            text = "Safety-check failed: lost the ability to place partitions"
            raise CtlError(f"{text}: {lacking}{FORCE_HINT}")
    request = PlanWorkerStatesRequest(nodes=nodes, worker_state=state.value)
    plan = await session.cluster.try_if_supported(OperatorSvc.PlanWorkerStates, request)
    if plan is not None and plan.HasField("refusal"):
        raise CtlError(f"{plan.refusal}{FORCE_HINT}")


def _refuse(reasons: Iterable[str | None]) -> None:
    for reason in reasons:
        if reason is not None:
            raise CtlError(reason)


# ---------------------------------------------------------------- write


async def _write(
    session: Session, nodes: Sequence[Node], state: State, check: Check | None
) -> NodesConfiguration:
    """Write all states in one version. Returns the configuration that has them."""
    field = _field_of(state)
    state_of, after = attrgetter(field), await session.cluster.nodes_configuration()

    async def change(present: NodesConfiguration | None) -> NodesConfiguration | None:
        nonlocal after
        before = provisioned(present)
        for seen in nodes:
            name, node = plain_text(seen.id), before.find(seen.current_generation)
            if node is None:
                raise CtlError(f"{name} restarted or was removed meanwhile: try again")
            if state_of(node) not in (state_of(seen), state):
                raise CtlError(f"the state of {name} changed meanwhile: try again")
        after = before.edited([n.id for n in nodes], lambda node: replace(node, **{field: state}))
        if after == before:
            return None
        if check is not None:
            await check(before)
        return replace(after, version=Version(before.version + 1))

    await edit_async(session.cluster, NODES, change)
    return after


def _undo(nodes: Sequence[Node], state: State) -> Iterator[str]:
    for node in nodes:
        yield from undo_commands(node, replace(node, **{_field_of(state): state}))


def _report(nodes: Sequence[Node], state: State, line: str, warnings: Sequence[str] = ()) -> Report:
    """The report of a change of states. `line` formats a node, its old state and the new one."""
    state_of = attrgetter(_field_of(state))
    rows = [(plain_text(node.id), state_of(node).value, state.value) for node in nodes]
    documents: Json = [{"node": node, "before": old, "after": new} for node, old, new in rows]
    lines = (*(line.format(*row) for row in rows), *(f"Warning: {text}" for text in warnings))
    return Report({"nodes": documents, "warnings": warnings}, lines)


def _field_of(state: State) -> str:
    return "storage_state" if isinstance(state, StorageState) else "worker_state"

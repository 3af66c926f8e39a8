"""`restatectl nodes`, the commands that show and edit the nodes configuration."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated

import typer
from google.protobuf.empty_pb2 import Empty

from restate_node.tools.ctl.arguments import NewStorageState, NodesOption, SkipChecks
from restate_node.tools.ctl.client.connection import IdentifiedNode
from restate_node.tools.ctl.command import Session, command, part
from restate_node.tools.ctl.edits.node_removal import remove_nodes
from restate_node.tools.ctl.edits.node_states import (
    set_storage_states,
    set_worker_states,
    storage_cell,
)
from restate_node.tools.ctl.errors import CtlError, NotProvisioned
from restate_node.tools.ctl.node_lists import resolve_nodes
from restate_node.tools.ctl.output.columns import ABSENT, Column, Columns, successes, via
from restate_node.tools.ctl.output.render import Block, Cell, CellLike, Json, Report, Style, notes
from restate_node.tools.ctl.output.times import rough
from restate_node.types.ids import PlainNodeId, plain_text
from restate_node.types.nodes import Node, NodesConfiguration, Role, WorkerState
from restate_node.wire.pb.common_pb2 import (
    AdminStatus,
    LogServerStatus,
    MetadataServerStatus,
    NodeStatus,
    WorkerStatus,
)
from restate_node.wire.pb.methods import NodeCtlSvc
from restate_node.wire.pb.node_ctl_svc_pb2 import IdentResponse

ANSWER_TIMEOUT_MS = 1_000
"""How long each node has to report its own state, or that of the others."""

DIRECT_TITLE = (
    "The cluster metadata service was unavailable but the following node(s) from the address "
    "list responded directly"
)

_ROLE_STATUSES = {
    Role.ADMIN: AdminStatus,
    Role.WORKER: WorkerStatus,
    Role.LOG_SERVER: LogServerStatus,
    Role.METADATA_SERVER: MetadataServerStatus,
}

Idents = Mapping[PlainNodeId, IdentResponse]
Liveness = Mapping[PlainNodeId, bool]

app = part()


def roles_text(roles: Iterable[str]) -> str:
    """Format roles as `admin | log-server | worker`."""
    return " | ".join(sorted(roles))


def status_text(name: str) -> str:
    """Format a protobuf enum name without its prefix: `Starting Up` for `WS_STARTING_UP`."""
    words = name.split("_")
    if len(words[0]) == 2 and words[0].endswith("S"):
        words = words[1:]
    return " ".join(words).title()


@dataclass(frozen=True, slots=True)
class NodeRow:
    """A row of `nodes list`: a configured node, whether it is alive, and its own report."""

    node: Node
    alive: bool | None = None
    ident: IdentResponse | None = None


def _storage_cell(row: NodeRow) -> CellLike:
    is_server = row.node.has_role(Role.LOG_SERVER)
    return storage_cell(row.node.storage_state.value) if is_server else ABSENT


def _worker_state(row: NodeRow) -> str:
    return row.node.worker_state.value if row.node.has_role(Role.WORKER) else ABSENT


def _role_status(ident: IdentResponse, role: Role) -> str:
    name = role.value.replace("-", "_")
    return status_text(_ROLE_STATUSES[role].Name(getattr(ident, f"{name}_status")))


def _status_of(role: Role) -> Callable[[NodeRow], str | None]:
    def value(row: NodeRow) -> str | None:
        if row.ident is None:
            return None
        return _role_status(row.ident, role) if row.node.has_role(role) else ABSENT

    return value


def _status_cell(row: NodeRow) -> Cell:
    if row.ident is None:
        return Cell("Unknown", Style.BAD)
    style = Style.GOOD if row.ident.status == NodeStatus.ALIVE else Style.WARNING
    return Cell(status_text(NodeStatus.Name(row.ident.status)), style)


def _ident_document(ident: IdentResponse) -> Json:
    return {
        "status": status_text(NodeStatus.Name(ident.status)),
        "uptime_s": ident.age_s,
        **{role.value.replace("-", "_"): _role_status(ident, role) for role in _ROLE_STATUSES},
        "versions": {
            "nodes_config": ident.nodes_config_version,
            "logs": ident.logs_version,
            "schema": ident.schema_version,
            "partition_table": ident.partition_table_version,
        },
    }


_NODE: tuple[Column[NodeRow], ...] = (
    Column("NODE", "id", via("node.id", plain_text)),
    Column("GEN", "generation", "node.current_generation.generation"),
    Column("NAME", "name", "node.name"),
    Column("ADDRESS", "address", "node.address"),
    Column("ROLES", "roles", lambda row: sorted(role.value for role in row.node.roles), roles_text),
    Column("LOCATION", "location", via("node.location", str), extra=True),
    Column("", "storage_state", "node.storage_state.value"),
    Column("", "worker_state", "node.worker_state.value"),
    Column("", "metadata_server_state", "node.metadata_server_state.value"),
)
NODES = Columns[NodeRow](*_NODE, Column("", "alive", "alive"))
IDENTIFIED = Columns[NodeRow](
    *_NODE,
    Column("STORAGE-STATE", "", _storage_cell),
    Column("WORKER-STATE", "", _worker_state),
    Column("UPTIME", "", lambda row: rough(row.ident.age_s) if row.ident else "N/A"),
    Column("STATUS", "", _status_cell),
    Column("ADMIN", "", _status_of(Role.ADMIN)),
    Column("WORKER", "", _status_of(Role.WORKER)),
    Column("LOG-SERVER", "", _status_of(Role.LOG_SERVER)),
    Column("META", "", _status_of(Role.METADATA_SERVER)),
    Column("NODES", "", "ident.nodes_config_version", "v{}"),
    Column("LOGS", "", "ident.logs_version", "v{}"),
    Column("SCHEMA", "", "ident.schema_version", "v{}"),
    Column("P-TABLE", "", "ident.partition_table_version", "v{}"),
    Column("", "ident", via("ident", _ident_document)),
    absent="",
)

DIRECT = Columns[IdentifiedNode](
    Column("NODE", "", lambda row: via("ident.node_id.id", plain_text)(row) or "n/a"),
    Column("GEN", "", "ident.node_id.generation"),
    Column("NAME", "", lambda _: ABSENT),
    Column("ADDRESS", "address", "node_client.address.text"),
    Column("ROLES", "roles", lambda row: sorted(row.ident.roles), roles_text),
    absent="",
)


@command(app, "list", NODES)
async def list_nodes(
    session: Session,
    extra: Annotated[
        bool, typer.Option("--extra", help="Also ask every node for its state and versions.")
    ] = False,
) -> Report:
    """List the nodes with id, generation, name, address and roles.

    A node that is down stays in the list; the last line names such nodes.

    Example:
      restatectl nodes list --extra

    JSON:
      {"version", "cluster_name", "nodes": [{{columns}}]}; alive is null if no admin node knows it.
      With --extra each node has "ident" instead: null if it did not answer, else {"status",
       "uptime_s", "admin", "worker", "log_server", "metadata_server", "versions"}
    """
    try:
        configuration = await session.cluster.nodes_configuration()
    except NotProvisioned as error:
        return unprovisioned_report(session.cluster.direct_answers(), error)
    if extra:
        return extra_report(configuration, await ask_idents(session, configuration.all_nodes()))
    return list_report(configuration, await ask_liveness(session))


@command(app, "set-storage-state")
async def set_storage_state(
    session: Session, nodes: NodesOption, storage_state: NewStorageState, force: SkipChecks = False
) -> Report:
    """Set the storage state of log servers. Dangerous: it decides where records are stored.

    Without --force, the state can only change from provisioning to disabled, or between read-only
    and read-write. Enough log servers must remain for new segments, and no record may lose its
    last copy.

    Example:
      restatectl nodes set-storage-state --node N3 --storage-state read-only

    JSON:
      {"nodes": [{"node", "before", "after"}], "warnings": […]}
    """
    line = "{} storage-state has been updated from {} to {}"
    ids = resolve_nodes(nodes, await session.cluster.nodes_configuration())
    return await set_storage_states(session, ids, storage_state, line, force=force)


@command(app, "set-worker-state")
async def set_worker_state(
    session: Session,
    nodes: NodesOption,
    worker_state: Annotated[WorkerState, typer.Option(help="The state to set.")],
    force: SkipChecks = False,
) -> Report:
    """Set the state of nodes with the worker role. The controller moves partitions off a draining
    node.

    Example:
      restatectl nodes set-worker-state --node N3 --worker-state draining

    JSON:
      {"nodes": [{"node", "before", "after"}], "warnings": […]}
    """
    ids = resolve_nodes(nodes, await session.cluster.nodes_configuration())
    return await set_worker_states(session, ids, worker_state, force=force)


@command(app, "remove")
async def remove(session: Session, nodes: NodesOption) -> Report:
    """Remove nodes permanently. Fails while a log, a partition or the metadata needs them.

    This is only the last step of `nodes retire`, which first moves everything off a node.

    Example:
      restatectl nodes remove --nodes N4,N5

    JSON:
      {"removed": ["N4"]}
    """
    ids = resolve_nodes(nodes, await session.cluster.nodes_configuration())
    removed = await remove_nodes(session, ids)
    names = [plain_text(node) for node in removed]
    return Report({"removed": names}, tuple(f"{name} has been removed" for name in names))


async def ask_idents(session: Session, nodes: Sequence[Node]) -> Idents:
    """The identities of the nodes that answer."""
    answers = await session.cluster.ask_nodes(
        nodes, NodeCtlSvc.GetIdent, Empty(), ANSWER_TIMEOUT_MS
    )
    return successes(answers)


async def ask_liveness(session: Session) -> Liveness:
    """Which nodes are alive. Empty if no admin node answers in time."""
    try:
        nodes = (await session.cluster.state(ANSWER_TIMEOUT_MS)).nodes
    except CtlError:
        return {}
    return {PlainNodeId(number): nodes[number].HasField("alive") for number in nodes}


def list_report(configuration: NodesConfiguration, alive: Liveness) -> Report:
    """The report of `nodes list`.

    Nodes that are down are named below the table, because scripts rely on its columns.
    """
    nodes = [NodeRow(node, alive.get(node.id)) for node in configuration.all_nodes()]
    down = ", ".join(plain_text(row.node.id) for row in nodes if row.alive is False)
    below = notes([f"Down: {down}"] if down else [])
    return _report(configuration, NODES.documents(nodes), NODES.table(nodes), *below)


def extra_report(configuration: NodesConfiguration, idents: Idents) -> Report:
    """The report of `nodes list --extra`, which adds what each node says about itself."""
    rows = [NodeRow(node, ident=idents.get(node.id)) for node in configuration.all_nodes()]
    table = IDENTIFIED.table(rows, extra=True)
    return _report(configuration, IDENTIFIED.documents(rows), table)


def _report(configuration: NodesConfiguration, nodes: list[Json], *blocks: Block) -> Report:
    document: Json = {
        "version": configuration.version,
        "cluster_name": configuration.cluster_name,
        "nodes": nodes,
    }
    return Report(document, (title(configuration), *blocks))


def unprovisioned_report(answers: Sequence[IdentifiedNode], error: NotProvisioned) -> Report:
    """The nodes at the given addresses, while there is no cluster."""
    document: Json = {"version": 0, "nodes": [], "direct": DIRECT.documents(answers)}
    return Report(document, (DIRECT_TITLE, DIRECT.table(answers)), (str(error),))


def title(configuration: NodesConfiguration) -> str:
    """The title of the list, such as `Node Configuration (v21)`."""
    return f"Node Configuration (v{configuration.version})"

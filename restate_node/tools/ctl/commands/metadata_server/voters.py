"""`restatectl metadata-server`, the commands that list, add and remove voters."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial

from google.protobuf.empty_pb2 import Empty

from restate_node.tools.ctl.arguments import Nodes
from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.client.failures import failures_text
from restate_node.tools.ctl.command import Session, command, part
from restate_node.tools.ctl.commands.nodes.configuration import status_text
from restate_node.tools.ctl.edits.node_removal import commands_to_remove_votes, removed_among
from restate_node.tools.ctl.edits.replication_check import conflict_after_write
from restate_node.tools.ctl.errors import CallFailed, CtlError
from restate_node.tools.ctl.node_lists import check_role, known_nodes, resolve_nodes
from restate_node.tools.ctl.output.columns import Column, Columns, ResultRow, via
from restate_node.tools.ctl.output.render import Cell, Json, Report, Style
from restate_node.types.backoff import Backoff
from restate_node.types.ids import PlainNodeId, nodes_text, plain_text
from restate_node.types.nodes import MetadataServerState, Node, NodesConfiguration, Role
from restate_node.types.texts.sizes import size_text
from restate_node.wire.pb.common_pb2 import MetadataServerStatus
from restate_node.wire.pb.metadata_server_svc_pb2 import (
    MetadataServerConfiguration,
    RaftSummary,
    RemoveNodeRequest,
    SnapshotSummary,
    StatusResponse,
)
from restate_node.wire.pb.methods import MetadataServerSvc

TITLE = "Metadata service"
UNREACHABLE_TITLE = "🔌 Unreachable nodes"
ROUNDS_MAX = 10
PAUSE_MS = 200
PAUSE_MS_MAX = 1_500
_OUTCOME_TEXT = {
    "added": "Added node '{}' to the metadata cluster",
    "already-member": "Node '{}' is already a member of the metadata cluster",
    "removed": "Removed node '{}' from the metadata cluster",
}

Answers = Mapping[PlainNodeId, "StatusResponse | CtlError"]

app = part()


def _voters(configuration: MetadataServerConfiguration) -> list[str]:
    return [f"N{voter}" for voter in sorted(configuration.members)]


def _voters_text(voters: list[str]) -> str:
    return f"[{','.join(voters)}]"


def _status(status: MetadataServerStatus) -> str:
    return status_text(MetadataServerStatus.Name(status))


def _snapshot(snapshot: SnapshotSummary) -> Json:
    return {"index": snapshot.index, "size_bytes": snapshot.size}


def _log_length(raft: RaftSummary) -> int:
    return max(0, raft.last_index + 1 - raft.first_index)


SERVERS = Columns[ResultRow[Node, StatusResponse]](
    Column("NODE", "node", via("subject.id", plain_text)),
    Column("STATUS", "status", via("found.status", _status)),
    Column("VERSION", "version", "found.configuration.version.value", "v{}"),
    Column("LEADER", "leader", via("found.leader", "N{}".format)),
    Column("MEMBERS", "members", via("found.configuration", _voters), _voters_text),
    Column("APPLIED", "applied", "found.raft.applied"),
    Column("COMMITTED", "committed", "found.raft.committed"),
    Column("TERM", "term", "found.raft.term"),
    Column("LOG-LENGTH", "log_length", via("found.raft", _log_length)),
    Column("", "snapshot", via("found.snapshot", _snapshot)),
    Column("SNAP-INDEX", "", "found.snapshot.index"),
    Column("SNAP-SIZE", "", "found.snapshot.size", size_text),
)
SILENT = Columns[ResultRow[Node, StatusResponse]](
    Column("NODE", "node", via("subject.id", plain_text), lambda name: Cell(name, Style.BAD)),
    Column("REASON", "reason", lambda row: getattr(row.answer, "reason", row.error)),
)


@command(app, "list-servers", SERVERS, SILENT)
async def list_servers(session: Session) -> Report:
    """Show each server's view of the Raft group, then the servers that do not answer.

    Example:
      restatectl ms servers

    JSON:
      {"servers": [{{columns}}], "unreachable": [{{columns}}]}; snapshot is
       {"index", "size_bytes"} or null
    """
    cluster = session.cluster
    servers = (await cluster.nodes_configuration()).with_role(Role.METADATA_SERVER)
    answers = await cluster.ask_nodes(servers, MetadataServerSvc.Status, Empty())
    return servers_report(servers, answers)


@command(app, "add-node")
async def add_node(session: Session, nodes: Nodes) -> Report:
    """Make metadata servers voters of the Raft group.

    This also restores the vote of a voter whose metadata store is empty or an older copy. The node
    keeps an older copy beside its new store.

    Example:
      restatectl metadata-server add-node N4

    JSON:
      {"nodes": [{"node", "outcome"}]}; outcome is added or already-member
    """
    cluster = session.cluster
    configuration = await cluster.nodes_configuration()
    voters = known_nodes(resolve_nodes(nodes, configuration), configuration)
    check_role(voters, Role.METADATA_SERVER)
    outcomes: list[tuple[PlainNodeId, str]] = []
    for node in voters:
        try:
            node_client = cluster.client_for(node)
            await _with_retries(
                cluster, partial(cluster.call, node_client, MetadataServerSvc.AddNode, Empty())
            )
            outcomes.append((node.id, "added"))
        except CallFailed as failure:
            if failure.status != "ALREADY_EXISTS":
                raise CtlError(f"cannot add {plain_text(node.id)}: {failure}") from None
            outcomes.append((node.id, "already-member"))
    if gone := await removed_among(cluster, [node.id for node in voters]):
        problem = f"another command has removed {nodes_text(gone)}"
        undo = await commands_to_remove_votes(cluster, gone)
        raise conflict_after_write(problem, undo) if undo else CtlError(problem)
    return voters_report(outcomes)


@command(app, "remove-node")
async def remove_node(session: Session, nodes: Nodes) -> Report:
    """Remove voters from the Raft group. The last voter cannot be removed.

    Example:
      restatectl metadata-server remove-node N3

    JSON:
      {"nodes": [{"node", "outcome"}]}; outcome is removed
    """
    cluster = session.cluster
    configuration = await cluster.nodes_configuration()
    leaving = resolve_nodes(nodes, configuration)
    # A node that was removed from the cluster while it became a voter can still lose its vote.
    known = [node for node in leaving if not configuration.is_tombstone(node)]
    check_role(known_nodes(known, configuration), Role.METADATA_SERVER)
    for node in leaving:
        await _with_retries(cluster, partial(_remove, session, configuration, node, []))
    return voters_report([(node, "removed") for node in leaving])


def voters_report(outcomes: Sequence[tuple[PlainNodeId, str]]) -> Report:
    """The report of changes of voters, with one line per node."""
    lines = tuple(_OUTCOME_TEXT[outcome].format(plain_text(node)) for node, outcome in outcomes)
    documents: list[Json] = [
        {"node": plain_text(node), "outcome": outcome} for node, outcome in outcomes
    ]
    return Report({"nodes": documents}, lines)


async def _remove(
    session: Session, configuration: NodesConfiguration, node: PlainNodeId, lost: list[CallFailed]
) -> None:
    """Remove a voter from the metadata cluster.

    Only the Raft leader can do that, and no node knows the leader for certain, so the voters are
    asked in turn. Across retries, `lost` collects the requests that may have been executed without
    an answer.
    """
    cluster, name = session.cluster, plain_text(node)
    request = RemoveNodeRequest(plain_node_id=node)
    entry = configuration.node(node)
    was_voter = entry is not None and entry.metadata_server_state is MetadataServerState.MEMBER
    failures: list[CallFailed] = []
    for voter in configuration.with_role(Role.METADATA_SERVER):
        if voter.metadata_server_state is not MetadataServerState.MEMBER:
            continue
        try:
            await cluster.call(cluster.client_for(voter), MetadataServerSvc.RemoveNode, request)
            return
        except CallFailed as failure:
            if failure.has_lost_answer:
                lost.append(failure)
            if failure.status == "INVALID_ARGUMENT":
                if lost and was_voter:
                    return
                raise CtlError(f"{name} is not a member of the metadata cluster") from None
            failures.append(failure)
            if failure.final:
                break
    if not failures:
        raise CtlError(f"cannot remove {name}: the metadata cluster has no voters")
    raise RemovalFailed(failures_text(f"cannot remove {name}", failures), failures)


class RemovalFailed(CtlError):
    """No voter has executed the removal."""

    def __init__(self, message: str, failures: Sequence[CallFailed]) -> None:
        super().__init__(message)
        self.is_final = any(failure.final for failure in failures)


async def _with_retries(cluster: ClusterClient, call: Callable[[], Awaitable[object]]) -> None:
    """Retry a call while another change of voters is under way, or there is no leader."""
    backoff = Backoff(PAUSE_MS / 1000, PAUSE_MS_MAX / 1000)
    for attempt in range(ROUNDS_MAX):
        try:
            await call()
            return
        except CtlError as error:
            if attempt == ROUNDS_MAX - 1 or not _is_passing(error):
                raise
        cluster.forgive()
        await asyncio.sleep(backoff.exact_pause_s(attempt))


def _is_passing(error: CtlError) -> bool:
    if isinstance(error, RemovalFailed):
        return not error.is_final
    if isinstance(error, CallFailed):
        return error.status == "UNAVAILABLE" and not error.refused
    return False


def servers_report(servers: Sequence[Node], answers: Answers) -> Report:
    """A row for each server. The command fails if no server answers."""
    replies = [ResultRow(node, answers[node.id]) for node in servers]
    found = [reply for reply in replies if reply.found]
    silent = [reply for reply in replies if reply.error]
    below = ("", UNREACHABLE_TITLE, SILENT.table(silent)) if silent else ()
    problems = () if found else ("no metadata server answers: see `restatectl nodes list --extra`",)
    document: Json = {
        "servers": SERVERS.documents(found),
        "unreachable": SILENT.documents(silent),
    }
    return Report(document, (TITLE, SERVERS.table(found), *below), problems)

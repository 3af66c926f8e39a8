"""`restatectl replicated-loglet`, the commands about log servers and what they store."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

import typer

from restate_node.tools.ctl.arguments import NewStorageState, NodesOption, SkipChecks
from restate_node.tools.ctl.bounds import bounds
from restate_node.tools.ctl.command import Session, command, part
from restate_node.tools.ctl.edits.node_states import set_storage_states, storage_cell
from restate_node.tools.ctl.errors import parsing
from restate_node.tools.ctl.node_lists import known_nodes, resolve_nodes
from restate_node.tools.ctl.output.columns import Column, Columns, successes
from restate_node.tools.ctl.output.loglet_rows import (
    SERVERS,
    Infos,
    LogletLocation,
    OffsetRange,
    checked_info,
    digest_table,
    find_loglet,
    loglet_document,
    loglet_lines,
    offset_range,
    replies,
    run_documents,
    runs_of,
)
from restate_node.tools.ctl.output.render import Json, Report
from restate_node.types.ids import PlainNodeId, parse_loglet_id, plain_text
from restate_node.types.log.chains import Logs, ReplicatedSegment
from restate_node.types.nodes import Node, NodesConfiguration, Role, StorageState
from restate_node.wire.pb.log_server_common_pb2 import LogletInfo
from restate_node.wire.pb.log_server_pb2 import GetDigestRequest, GetLogletInfoRequest
from restate_node.wire.pb.methods import LogServerSvc

Loglet = Annotated[
    str, typer.Argument(metavar="LOGLET_ID", help="Such as 0_1 (log 0, segment 1), or its number.")
]

app = part()


@dataclass(frozen=True, slots=True)
class LogServerRow:
    """A log server, and the numbers of loglets whose nodeset includes it."""

    node: Node
    historical: int
    active: int


LOG_SERVERS = Columns[LogServerRow](
    Column("NODE", "node", lambda row: plain_text(row.node.id)),
    Column("GEN", "generation", lambda row: str(row.node.current_generation)),
    Column("STORAGE-STATE", "storage_state", "node.storage_state.value", storage_cell),
    Column("HISTORICAL LOGLETS", "historical_loglets", "historical"),
    Column("ACTIVE LOGLETS", "active_loglets", "active"),
)


@command(app, "list-servers", LOG_SERVERS)
async def list_servers(session: Session) -> Report:
    """List the log servers with their storage state and the number of their loglets.

    HISTORICAL LOGLETS counts all segments of all logs, ACTIVE LOGLETS those that take appends.

    Example:
      restatectl replicated-loglet servers

    JSON:
      {"nodes_config_version", "logs_version", "servers": [{{columns}}]}
    """
    configuration = await session.cluster.nodes_configuration()
    return servers_report(configuration, await session.cluster.logs())


@command(app, "set-storage-state")
async def set_storage_state(
    session: Session, node: NodesOption, storage_state: NewStorageState, force: SkipChecks = False
) -> Report:
    """Set the storage state of log servers; the same as `nodes set-storage-state`.

    Example:
      restatectl replicated-loglet set-storage-state --node 1 --storage-state read-only

    JSON:
      {"nodes": [{"node", "before", "after"}], "warnings": […]}
    """
    line = "Node {} storage-state updated from {} to {}"
    ids = resolve_nodes(node, await session.cluster.nodes_configuration())
    return await set_storage_states(session, ids, storage_state, line, force=force)


@command(app, "info", SERVERS)
async def loglet_info(session: Session, loglet: Loglet) -> Report:
    """Show the parameters of a loglet, and its tails on each log server.

    Example:
      restatectl replicated-loglet info 0_1

    JSON:
      {"loglet_id", "raw", "log", "segment", "sequencer", "replication", "nodeset",
       "servers": [{{columns}}]}
    """
    found, infos = await _found(session, loglet)
    document: Json = {**loglet_document(found), "servers": SERVERS.documents(replies(infos))}
    return Report(
        document, (*loglet_lines(found), "", SERVERS.table(replies(infos))), _silence(infos)
    )


@command(app, "digest")
async def loglet_digest(
    session: Session,
    loglet: Loglet,
    first: Annotated[
        int | None, typer.Option("--from", **bounds(1), help="First offset, included.")
    ] = None,
    last: Annotated[
        int | None, typer.Option("--to", **bounds(1), help="Last offset, included.")
    ] = None,
    under_replicated_only: Annotated[
        bool, typer.Option("--under-replicated-only", "-u", help="Show only offsets with issues.")
    ] = False,
) -> Report:
    """Show which log servers have which records of a loglet.

    X exists, A archived, T trimmed, blank not there, ? the node does not answer. Offsets with the
    same status on each server share a line.

    Examples:
      restatectl replicated-loglet digest 0_1
      restatectl replicated-loglet digest 0_1 --from 100 -u

    JSON:
      as `info`, and {"runs": [{"from_offset", "to_offset", "nodes": {"N1": "exists"}, "issue"}]}
    """
    found, infos = await _found(session, loglet)
    runs = await _runs(session, found, infos, offset_range(infos, first, last))
    copies = found.params.replication.copies
    document: Json = {
        **loglet_document(found),
        "servers": SERVERS.documents(replies(infos)),
        "runs": run_documents(runs, list(infos), copies),
    }
    table = digest_table(runs, infos, copies, only_issues=under_replicated_only)
    tails = [info.header.known_global_tail for info in successes(infos).values()]
    lines = loglet_lines(found, max(tails, default=None))
    return Report(document, (table, "", *lines), _silence(infos))


def servers_report(configuration: NodesConfiguration, logs: Logs) -> Report:
    """Report the log servers, one per row, below the versions of the metadata."""
    rows = [
        LogServerRow(node, *loglet_counts(node.id, logs)) for node in configuration.log_servers()
    ]
    document: Json = {
        "nodes_config_version": configuration.version,
        "logs_version": logs.version,
        "servers": LOG_SERVERS.documents(rows),
    }
    titles = (f"Node configuration v{configuration.version}", f"Log chain v{logs.version}")
    return Report(document, (*titles, LOG_SERVERS.table(rows)))


def loglet_counts(node: PlainNodeId, logs: Logs) -> tuple[int, int]:
    """Count the segments whose nodeset includes the node: all of them, and the last segments of
    logs.
    """
    chains = logs.chains.values()
    historical = sum(node in s.params.nodeset for chain in chains for s in chain.replicated)
    tails = [chain.tail for chain in chains]
    active = sum(isinstance(t, ReplicatedSegment) and node in t.params.nodeset for t in tails)
    return historical, active


def effective_nodes(found: LogletLocation, configuration: NodesConfiguration) -> list[Node]:
    """The log servers of the loglet's nodeset that may hold its records."""
    nodes = [configuration.node(node) for node in found.params.nodeset]
    return [
        node
        for node in nodes
        if node is not None
        and node.has_role(Role.LOG_SERVER)
        and node.storage_state is not StorageState.DISABLED
    ]


async def _found(session: Session, text: str) -> tuple[LogletLocation, Infos]:
    with parsing("invalid loglet id"):
        loglet = parse_loglet_id(text)
    cluster = session.cluster
    found = find_loglet(loglet, await cluster.logs())
    nodes = effective_nodes(found, await cluster.nodes_configuration())
    request = GetLogletInfoRequest(loglet_id=loglet)

    async def ask(node: Node) -> LogletInfo:
        response = await cluster.call(cluster.client_for(node), LogServerSvc.GetLogletInfo, request)
        return checked_info(response.info)

    answers = await cluster.each(nodes, ask)
    return found, {node.id: answer for node, answer in zip(nodes, answers, strict=True)}


async def _runs(
    session: Session, found: LogletLocation, infos: Infos, offsets: range
) -> list[OffsetRange]:
    """Fetch digests, and divide the offsets into ranges by which log servers have them.

    Only the log servers that have answered in `infos` are asked.
    """
    if not offsets:
        return []
    nodes = known_nodes(list(successes(infos)), await session.cluster.nodes_configuration())
    request = GetDigestRequest(
        loglet_id=found.params.loglet_id, from_offset=offsets.start, to_offset=offsets.stop - 1
    )
    answers = successes(await session.cluster.ask_nodes(nodes, LogServerSvc.GetDigest, request))
    return runs_of([answers[n].digest if n in answers else None for n in sorted(infos)], offsets)


def _silence(infos: Infos) -> tuple[str, ...]:
    """A problem line if no log server answers. It is no problem if only some are down."""
    if not infos or successes(infos):
        return ()
    return ("no log server of the nodeset answers: see `restatectl nodes list --extra`",)

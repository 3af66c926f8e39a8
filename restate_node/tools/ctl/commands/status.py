"""`restatectl status`: the cluster on one screen."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Annotated

import msgspec
import typer
from google.protobuf.empty_pb2 import Empty

from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.tools.ctl.client.facts import collect_facts
from restate_node.tools.ctl.command import Session, command, single
from restate_node.tools.ctl.commands.nodes.configuration import (
    list_nodes,
    roles_text,
    status_text,
    title,
    unprovisioned_report,
)
from restate_node.tools.ctl.commands.partitions.listing import processors
from restate_node.tools.ctl.errors import CtlError, NotProvisioned
from restate_node.tools.ctl.output.findings import for_directory, verdict_lines
from restate_node.tools.ctl.output.render import (
    Block,
    Cell,
    CellLike,
    Json,
    Report,
    Style,
    Table,
    notes,
)
from restate_node.tools.ctl.output.times import compact
from restate_node.types.diagnosis.facts import ClusterFacts
from restate_node.types.diagnosis.findings import Diagnosis
from restate_node.types.ids import PlainNodeId, plain_text
from restate_node.types.log.chains import Logs, ReplicatedSegment
from restate_node.types.nodes import Node, NodesConfiguration, Role
from restate_node.wire.pb.cluster_pb2 import AliveNode, ClusterState, NodeState, RunMode
from restate_node.wire.pb.common_pb2 import MetadataServerStatus
from restate_node.wire.pb.methods import MetadataServerSvc

COLUMNS = (
    *("NODE-ID", "NAME", "UPTIME", "METADATA", "LEADER", "FOLLOWER", "NODESET-MEMBER"),
    *("SEQUENCER", "LOCATION", "ROLES"),
)

app = single()

MetadataStates = Mapping[PlainNodeId, str]


@command(app, "status")
async def status(
    session: Session,
    extra: Annotated[
        bool,
        typer.Option("--extra", help="List nodes, logs, partitions and metadata servers."),
    ] = False,
) -> Report:
    """Show each node with its state, and the number of its partitions and logs.

    LEADER and FOLLOWER count partitions; +n are changing to that mode. NODESET-MEMBER counts the
    logs that the node stores copies of, SEQUENCER the logs whose records it orders. The last lines
    have the verdict and the findings of `restatectl doctor`. They do not change the exit code here.
    LOCATION appears if a node has one.

    Example:
      restatectl status

    JSON:
      {"nodes_config_version", "logs_version", "nodes": [{"id", "name", "host", "alive",
       "uptime_s", "disk_is_full", "clock_ahead_ms", "broken_links": [{"to", "through"}],
       "stuck_replicas", "metadata", "leader", "follower", "nodeset_member", "sequencer", "roles",
       "log_damage", "location"}], "differing_partitions", "verdict", "findings"};
      with --extra {"nodes", "logs", "partitions", "metadata_servers"}, each as its own command,
      and the last two
    """
    try:
        configuration = await session.cluster.nodes_configuration()
    except NotProvisioned as error:
        return unprovisioned_report(session.cluster.direct_answers(), error)
    cluster = session.cluster
    if extra:
        report, facts = await asyncio.gather(_long_form(session), collect_facts(cluster))
    else:
        logs, state, facts = await asyncio.gather(
            cluster.logs(), cluster.state(), collect_facts(cluster)
        )
        metadata = await _metadata_states(session, configuration, state, facts)
        report = status_report(configuration, logs, state, metadata)
    return _with_verdict(report, for_directory(judge(facts), session.settings.data_dir))


def _with_verdict(report: Report, diagnosis: Diagnosis) -> Report:
    assert isinstance(report.document, Mapping)
    document = {**report.document, **msgspec.to_builtins(diagnosis)}
    blocks = (*report.blocks, *notes(list(verdict_lines(diagnosis))))
    return replace(report, document=document, blocks=blocks)


@dataclass(frozen=True, slots=True)
class NodeLoad:
    """Counts of a node's partitions by mode, and of the logs that it stores or sequences.

    `becoming` and `resigning` count the processors that are gaining or giving up leadership.
    """

    leader: int = 0
    becoming: int = 0
    follower: int = 0
    resigning: int = 0
    broken: int = 0
    nodeset_member: int = 0
    sequencer: int = 0


def status_report(
    configuration: NodesConfiguration, logs: Logs, state: ClusterState, metadata: MetadataStates
) -> Report:
    """The table of `status`. Nodes that the cluster controller has not seen yet are left out."""
    rows: list[tuple[CellLike, ...]] = []
    documents: list[Json] = []
    has_locations = any(str(node.location) for node in configuration.all_nodes())
    for node in configuration.nodes_by_host():
        if node.id not in state.nodes:
            continue
        known = state.nodes[node.id]
        counts = count(node, known, logs)
        *cells, roles = _row(node, known, counts, metadata.get(node.id, ""))
        rows.append((*cells, str(node.location), roles) if has_locations else (*cells, roles))
        documents.append(_document(node, known, counts, metadata.get(node.id)))
    document: Json = {
        "nodes_config_version": configuration.version,
        "logs_version": logs.version,
        "nodes": documents,
        "differing_partitions": _differing_partitions(state),
    }
    columns = tuple(name for name in COLUMNS if has_locations or name != "LOCATION")
    return Report(document, (title(configuration), Table(columns, tuple(rows))))


def _differing_partitions(state: ClusterState) -> list[int]:
    return sorted({one.partition for one in processors(state) if one.status.differs_at_lsn})


def _broken_links(state: AliveNode) -> dict[str, str | None]:
    """Map the target of each of a node's broken links to its relay node, or to None."""
    return {
        f"N{link.target}": f"N{link.through}" if link.HasField("through") else None
        for link in state.broken_links
    }


def _problems(state: AliveNode) -> dict[int, str]:
    statuses = sorted(state.partitions.items())
    return {
        partition: status.problem
        for partition, status in statuses
        if status.problem and not status.HasField("transfer")
    }


def count(node: Node, state: NodeState, logs: Logs) -> NodeLoad:
    """Count the node's partitions, and the last log segments that it stores or sequences."""
    generational = _generational(state.alive) if state.HasField("alive") else None
    tails = [c.tail.params for c in logs.chains.values() if isinstance(c.tail, ReplicatedSegment)]
    modes = [(p.effective_mode, p.planned_mode) for p in state.alive.partitions.values()]
    return NodeLoad(
        leader=modes.count((RunMode.LEADER, RunMode.LEADER)),
        becoming=modes.count((RunMode.FOLLOWER, RunMode.LEADER)),
        follower=modes.count((RunMode.FOLLOWER, RunMode.FOLLOWER)),
        resigning=modes.count((RunMode.LEADER, RunMode.FOLLOWER)),
        broken=sum(1 for p in state.alive.partitions.values() if p.broken_reason),
        nodeset_member=sum(1 for params in tails if node.id in params.nodeset),
        sequencer=sum(str(params.sequencer) == generational for params in tails),
    )


def _row(node: Node, state: NodeState, counts: NodeLoad, metadata: str) -> tuple[CellLike, ...]:
    roles = roles_text(role.value for role in node.roles)
    if not state.HasField("alive"):
        dead = Cell(plain_text(node.id), Style.BAD)
        return (dead, node.name, Cell("offline", Style.BAD), *("",) * 5, roles)
    leader = str(counts.leader) + (f"+{counts.becoming}" if counts.becoming else "")
    follower = str(counts.follower) + (f"+{counts.resigning}" if counts.resigning else "")
    return (
        _generational(state.alive),
        node.name,
        compact(state.alive.uptime_s) if state.alive.uptime_s else "n/a",
        Cell(metadata, Style.BAD if metadata == "ERR!" else Style.PLAIN),
        leader,
        follower + (f" ({counts.broken} broken)" if counts.broken else ""),
        counts.nodeset_member,
        counts.sequencer,
        roles,
    )


def _document(node: Node, state: NodeState, counts: NodeLoad, metadata: str | None) -> Json:
    alive = state.HasField("alive")
    return {
        "id": _generational(state.alive) if alive else plain_text(node.id),
        "name": node.name,
        "host": node.host,
        "location": str(node.location),
        "alive": alive,
        "uptime_s": state.alive.uptime_s if alive else None,
        "disk_is_full": state.alive.disk_is_full,
        "clock_ahead_ms": state.alive.clock_ahead_ms,
        "broken_links": [
            {"to": to, "through": through} for to, through in _broken_links(state.alive).items()
        ],
        "log_damage": state.alive.log_damage or None,
        "stuck_replicas": {str(number): text for number, text in _problems(state.alive).items()},
        "metadata": metadata,
        "leader": counts.leader,
        "follower": counts.follower,
        "nodeset_member": counts.nodeset_member,
        "sequencer": counts.sequencer,
        "roles": sorted(role.value for role in node.roles),
    }


def _generational(alive: AliveNode) -> str:
    return f"N{alive.generational_node_id.id}:{alive.generational_node_id.generation}"


async def _metadata_states(
    session: Session, configuration: NodesConfiguration, state: ClusterState, facts: ClusterFacts
) -> MetadataStates:
    """The state of each living metadata server, such as `Member` or `Standby`.

    Only nodes that are missing from `facts` are asked directly, because their advertised addresses
    may not work from this machine.
    """
    votes = {node.name: node.vote for node in facts.nodes if node.is_ready}
    servers = [
        node
        for node in configuration.with_role(Role.METADATA_SERVER)
        if node.id in state.nodes and state.nodes[node.id].HasField("alive")
    ]
    known = {
        node.id: "Member" if vote.votes else "Standby"
        for node in servers
        if (vote := votes.get(node.name)) is not None
    }
    others = [node for node in servers if node.id not in known]
    answers = await session.cluster.ask_nodes(others, MetadataServerSvc.Status, Empty())
    return known | {
        node: "ERR!"
        if isinstance(answer, CtlError)
        else status_text(MetadataServerStatus.Name(answer.status))
        for node, answer in answers.items()
    }


async def _long_form(session: Session) -> Report:
    from restate_node.tools.ctl.commands.logs.inspection import list_logs
    from restate_node.tools.ctl.commands.metadata_server.voters import list_servers
    from restate_node.tools.ctl.commands.partitions.listing import list_partitions

    parts = {
        "nodes": await list_nodes(session, extra=True),
        "logs": await list_logs(session),
        "partitions": await list_partitions(session),
        "metadata_servers": await list_servers(session),
    }
    blocks: list[Block] = []
    for part in parts.values():
        blocks += [*([""] if blocks else []), *part.blocks]
    problems = tuple(problem for part in parts.values() for problem in part.problems)
    return Report({name: part.document for name, part in parts.items()}, tuple(blocks), problems)

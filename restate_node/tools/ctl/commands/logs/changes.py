"""`restatectl logs`, the commands that change chains: reconfigure, seal, trim, forced-seal.

There is one request for each log. If one fails, the report lists the problem, and the others go on.
A request that a node may have executed is repeated on a second node, which is harmless. A trim and
a forced seal delete records, so they act only on the LSNs and the segment that they have shown.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Annotated

import typer

from restate_node.tools.ctl.arguments import LSN_MAX, DraftVersion, OneLog, Pretty, Ranges
from restate_node.tools.ctl.bounds import bounds
from restate_node.tools.ctl.client.failures import CallsFailed
from restate_node.tools.ctl.command import Session, command, part
from restate_node.tools.ctl.edits.compare_and_swap import EDIT_ATTEMPTS_MAX, LOGS, read
from restate_node.tools.ctl.edits.configuration import parse_replication
from restate_node.tools.ctl.edits.trim_safety import confirm_trim
from restate_node.tools.ctl.errors import CtlError, UsageError, parsing
from restate_node.tools.ctl.id_ranges import checked_ids, known_ids
from restate_node.tools.ctl.node_lists import (
    known_nodes,
    parse_node_ids,
    resolve_node,
    resolve_nodes,
)
from restate_node.tools.ctl.output.render import Json, Report, draft_report
from restate_node.types.ids import (
    GenerationalNodeId,
    LogId,
    SegmentIndex,
    Version,
    loglet_id,
    loglet_text,
)
from restate_node.types.log.chains import (
    Chain,
    Logs,
    ProviderKind,
    ReplicatedParams,
    ReplicatedSegment,
)
from restate_node.types.log.offsets import OLDEST_LSN
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.partitions import PARTITIONS_MAX
from restate_node.wire.logs import decode_replicated_params, encode_logs
from restate_node.wire.pb.cluster_ctrl_pb2 import (
    ChainExtension,
    SealAndExtendChainRequest,
    SealAndExtendChainResponse,
    SealChainRequest,
    SealedSegment,
    TrimLogRequest,
)
from restate_node.wire.pb.common_pb2 import NodeId
from restate_node.wire.pb.methods import ClusterCtrlSvc
from restate_node.wire.storage_codec import CodecError, decode_any

app = part()

DEFAULT_REASON = "sealed by an operator"

Outcome = tuple[tuple[str, ...], Json]
"""Lines and the document of one log."""

LastSegment = Annotated[
    int | None,
    typer.Option(
        "--segment-index", "-i", **bounds(0), help="Fail unless this is the last segment."
    ),
]
Reason = Annotated[str, typer.Option(help="A note that is stored with the seal.")]


@command(app, "reconfigure")
async def reconfigure(
    session: Session,
    log_id: Annotated[
        list[str], typer.Option("--log-id", "-l", metavar="RANGES", help="Such as 0 or 0-3,7.")
    ],
    provider: Annotated[
        str | None, typer.Option("--provider", "-p", help="Only replicated is supported.")
    ] = None,
    segment_index: LastSegment = None,
    min_version: Annotated[
        int,
        typer.Option("--min-version", "-m", **bounds(1), help="Wait for this version of the logs."),
    ] = 1,
    replication: Annotated[
        str | None, typer.Option(metavar="R", help="Copies of each record.")
    ] = None,
    nodeset: Annotated[
        list[str] | None, typer.Option(metavar="NODES", help="Log servers, such as N1,N2,N4.")
    ] = None,
    sequencer: Annotated[
        str | None, typer.Option(metavar="NODE", help="The node that orders records, such as N1.")
    ] = None,
) -> Report:
    """Seal the last segment of each log, and open a new segment.

    The cluster chooses the parameters that you leave out.

    Examples:
      restatectl logs reconfigure --log-id 0-3
      restatectl logs reconfigure -l 0 --replication 2 --nodeset N1,N2,N4 --sequencer N1

    JSON:
      {"logs": [{"id", "segment", "sealed": {"index", "tail_lsn", "loglet_id"}, "error"}]}
    """
    if provider not in (None, ProviderKind.REPLICATED.value):
        raise UsageError(f"--provider: logs are replicated here, '{provider}' is not supported")
    copies = parse_replication("--replication", replication)
    logs = await session.cluster.logs()
    ids = known_ids("log", checked_ids(log_id), logs.chains)
    configuration = await session.cluster.nodes_configuration()
    nodes = resolve_nodes(nodeset or (), configuration)
    writer = None if sequencer is None else resolve_node(sequencer, configuration)
    known_nodes([*nodes, *([] if writer is None else [writer])], configuration)

    async def extend(log: LogId, chain: Chain) -> Outcome:
        extension = ChainExtension(
            segment_index=chain.tail.index if segment_index is None else segment_index,
            provider=ProviderKind.REPLICATED.value,
            replication=None if copies is None else {"replication_property": str(copies)},
            sequencer=None if writer is None else NodeId(id=writer),
            nodeset=[NodeId(id=node) for node in nodes],
        )
        request = SealAndExtendChainRequest(log_id=log, extension=extension)
        request.min_version.value = min_version
        response = await session.cluster.ask_admin(ClusterCtrlSvc.SealAndExtendChain, request)
        return _reconfigured(log, chain, response)

    async def one(log: LogId) -> Outcome:
        if segment_index is not None:
            return await extend(log, logs.chains[log])
        return await _at_last_segment(session, log, logs.chains[log], extend)

    return await _each(session, ids, "reconfigure", one)


@command(app, "seal")
async def seal(
    session: Session,
    ranges: Ranges,
    segment_index: LastSegment = None,
    reason: Reason = DEFAULT_REASON,
) -> Report:
    """Seal logs. The next append opens a new segment.

    Example:
      restatectl logs seal 0-3 --reason maintenance

    JSON:
      {"logs": [{"id", "tail_lsn", "error"}]}
    """
    ids = known_ids("log", checked_ids(ranges), (await session.cluster.logs()).chains)
    return await _seal(session, ids, reason, segment_index=segment_index)


@command(app, "forced-seal")
async def forced_seal(
    session: Session,
    log_id: OneLog,
    tail_lsn: Annotated[
        int, typer.Argument(metavar="LSN", **bounds(1, LSN_MAX), help="The new tail.")
    ],
    reason: Reason = DEFAULT_REASON,
) -> Report:
    """Seal a log at a given LSN, without proof. Records at and above it are lost permanently.

    Use it if too many log servers are lost to find the tail. It asks for confirmation twice.

    Example:
      restatectl logs forced-seal 0 1234

    JSON:
      {"logs": [{"id", "tail_lsn", "error"}]}
    """
    chains = (await session.cluster.logs()).chains
    [log] = known_ids("log", [log_id], chains)
    shown = chains[log]
    session.show(f"Log {log_id} will end at LSN {tail_lsn}, whatever its log servers hold.")
    session.require("Seal it there?")
    session.require(f"Records of log {log_id} at LSN {tail_lsn} and above will be LOST. Go on?")
    # Restate's nodes would seal a new segment, too.
    now, index = await _stored_chain(session, log) or shown, shown.tail.index
    if now.tail.index != index:
        raise CtlError(
            f"log {log} has continued in segment {now.tail.index} meanwhile, from LSN "
            f"{now.tail.base_lsn}: see `restatectl logs describe {log}`. Nothing was changed"
        )
    expected = None if shown.is_sealed else index  # A second run says that it is sealed already.
    return await _seal(session, [log], reason, segment_index=expected, tail_lsn=tail_lsn)


@command(app, "trim")
async def trim(
    session: Session,
    ranges: Ranges,
    trim_point: Annotated[
        int,
        typer.Option(
            "--trim-point",
            "-t",
            **bounds(1, LSN_MAX),
            metavar="LSN",
            help="The last LSN to delete.",
        ),
    ],
) -> Report:
    """Delete the records of logs up to and including an LSN, at most up to their tails.

    The command asks before it deletes records that are neither in a snapshot nor on the disks of
    all replicas. Without a terminal it prints a warning and deletes them.

    Example:
      restatectl logs trim 0-3 --trim-point 1000

    JSON:
      {"logs": [{"id", "trim_point", "error"}]}
    """
    ids = known_ids("log", checked_ids(ranges), (await session.cluster.logs()).chains)
    points = await confirm_trim(session, ids, trim_point)

    async def one(log: LogId) -> Outcome:
        request = TrimLogRequest(log_id=log, trim_point=points[log])
        await session.cluster.ask_admin(ClusterCtrlSvc.TrimLog, request)
        return (f"Submitted for log {log}",), {"id": log, "trim_point": points[log], "error": None}

    return await _each(session, ids, "trim", one)


@command(app, "generate-metadata")
async def generate_metadata(
    session: Session,
    replication: Annotated[
        str, typer.Option("--replication", "-r", metavar="R", help="Copies of each record.")
    ],
    nodeset: Annotated[list[str], typer.Option(metavar="NODES", help="Log servers: N1,N2,N4.")],
    sequencer: Annotated[str, typer.Option(metavar="NODE", help="Node and generation: N1:1.")],
    num_logs: Annotated[
        int, typer.Option("--num-logs", "-n", **bounds(0, PARTITIONS_MAX), help="Number of logs.")
    ],
    version: DraftVersion = 2,
    pretty: Pretty = False,
) -> Report:
    """Print log metadata in JSON, a draft for `restatectl metadata put -k bifrost_config`.

    Every log gets one empty segment on the same nodes. This needs no cluster.

    Example:
      restatectl logs generate-metadata -r 2 --nodeset N1,N2,N3 --sequencer N1:1 -n 8

    JSON:
      the metadata itself
    """
    with parsing("--replication"):
        copies = ReplicationProperty.parse(replication)
    with parsing("--sequencer"):
        writer = GenerationalNodeId.parse(sequencer)
    nodes, index = parse_node_ids(nodeset), SegmentIndex(0)
    chains: dict[LogId, Chain] = {}
    for log in map(LogId, range(num_logs)):
        params = ReplicatedParams(loglet_id(log, index), writer, copies, nodes)
        chains[log] = Chain((ReplicatedSegment(OLDEST_LSN, index, params),))
    return draft_report(decode_any(encode_logs(Logs(Version(version), chains))), pretty)


async def _each(
    session: Session, ids: Sequence[LogId], verb: str, one: Callable[[LogId], Awaitable[Outcome]]
) -> Report:
    """Call `one` for all logs at once. Each failure becomes a problem of the report."""
    lines: list[str] = []
    documents: list[Json] = []
    problems: list[str] = []
    answers = await session.cluster.each(ids, one)
    for log, answer in zip(ids, answers, strict=True):
        if isinstance(answer, CtlError):
            problems.append(f"cannot {verb} log {log}: {answer}")
            documents.append({"id": log, "error": str(answer)})
        else:
            lines.extend(answer[0])
            documents.append(answer[1])
    return Report({"logs": documents}, tuple(lines), tuple(problems))


async def _at_last_segment(
    session: Session, log: LogId, chain: Chain, act: Callable[[LogId, Chain], Awaitable[Outcome]]
) -> Outcome:
    """Call `act` on the log's chain, and retry if it is refused because of a new segment."""
    for _ in range(EDIT_ATTEMPTS_MAX - 1):
        try:
            return await act(log, chain)
        except CallsFailed as error:
            former = chain.tail.index
            if error.last_is("FAILED_PRECONDITION"):
                chain = await _stored_chain(session, log) or chain
            if chain.tail.index == former:
                raise
    return await act(log, chain)


async def _stored_chain(session: Session, log: LogId) -> Chain | None:
    logs = await read(session.cluster, LOGS)
    return None if logs is None else logs.chain(log)


async def _seal(
    session: Session,
    ids: Sequence[LogId],
    reason: str,
    segment_index: int | None = None,
    tail_lsn: int | None = None,
) -> Report:
    async def one(log: LogId) -> Outcome:
        request = SealChainRequest(log_id=log, segment_index=segment_index, tail_lsn=tail_lsn)
        request.context.update(source="restatectl", reason=reason)
        tail = (await session.cluster.ask_admin(ClusterCtrlSvc.SealChain, request)).tail_offset
        lines = (f"✅ Log {log} has been sealed", f" └ Tail LSN: {tail}")
        return lines, {"id": log, "tail_lsn": tail, "error": None}

    return await _each(session, ids, "seal", one)


def _reconfigured(log: LogId, chain: Chain, response: SealAndExtendChainResponse) -> Outcome:
    document: dict[str, Json] = {"id": log, "segment": response.new_segment_index, "error": None}
    lines = [f"✅ Log reconfiguration ({log})", f" └ Segment Index: {response.new_segment_index}"]
    if not response.HasField("sealed_segment"):
        return (*lines, ""), {**document, "sealed": None}
    sealed = response.sealed_segment
    params = _params(sealed)
    index, loglet = chain.tail.index, None if params is None else loglet_text(params.loglet_id)
    lines += ["", "Sealed segment", f" ├ Index: {index}", f" ├ Tail LSN: {sealed.tail_offset}"]
    if params is not None:
        nodes = ", ".join(f"N{node}" for node in sorted(params.nodeset))
        lines += [f" ├ Loglet ID: {loglet}", f" ├ Sequencer: {params.sequencer}"]
        lines += [f" ├ Replication: {params.replication}", f" ├ Node Set: [{nodes}]"]
    lines += [f" └ Provider: {sealed.provider}", ""]
    closed: Json = {"index": index, "tail_lsn": sealed.tail_offset, "loglet_id": loglet}
    return tuple(lines), {**document, "sealed": closed}


def _params(sealed: SealedSegment) -> ReplicatedParams | None:
    try:
        return decode_replicated_params(sealed.params)
    except CodecError:
        return None

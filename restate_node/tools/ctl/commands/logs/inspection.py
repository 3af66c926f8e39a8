"""`restatectl logs`, the commands that read: chains, tails and records."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from typing import Annotated

import typer

from restate_node.tools.ctl.arguments import LSN_MAX, OneLog, Ranges, RangesOrAll
from restate_node.tools.ctl.bounds import bounds
from restate_node.tools.ctl.client.log_pages import followed, pages, tail_of
from restate_node.tools.ctl.command import Session, command, emit, part
from restate_node.tools.ctl.errors import CtlError, UsageError
from restate_node.tools.ctl.id_ranges import checked_ids, known_ids, unknown_text
from restate_node.tools.ctl.output.chain_rows import (
    LOGS,
    SEGMENTS,
    LogSegment,
    provider_document,
    provider_lines,
)
from restate_node.tools.ctl.output.columns import Column, Columns, ResultRow, via
from restate_node.tools.ctl.output.render import PRINTED, Block, Cell, Json, Report, Style
from restate_node.tools.ctl.output.times import TimeStyle
from restate_node.types.ids import LogId
from restate_node.types.log.chains import Logs, Segment
from restate_node.types.nodes import Role
from restate_node.wire.pb.cluster_ctrl_pb2 import (
    DescribeLogRequest,
    FindTailRequest,
    FindTailResponse,
    TailState,
)
from restate_node.wire.pb.methods import ClusterCtrlSvc
from restate_node.wire.pb.operator_pb2 import ReadLogResponse

SEGMENTS_SHOWN_DEFAULT = 25
FIND_TAIL_TIMEOUT_MS = 10_000

# These prefixes were unique before there were `read` and `tail`.
app = part()

Payloads = Annotated[
    bool, typer.Option("--payloads", help="Also show payloads, values of state, and headers.")
]


_state = via("found.tail_state", TailState.Name)
TAILS = Columns[ResultRow[LogId, FindTailResponse]](
    Column("LOG-ID", "id", "subject"),
    Column("SEGMENT", "segment", "found.segment_index"),
    Column("", "state", _state),
    Column("STATE", "", lambda row: _state(row) or Cell(str(row.answer), Style.BAD)),
    Column("TAIL-LSN", "tail_lsn", "found.tail_lsn"),
    Column("", "error", "error"),
    absent="",
)


@command(app, "list", LOGS)
async def list_logs(session: Session) -> Report:
    """Show the configuration of new segments, and the newest segment of each log.

    Example:
      restatectl logs list

    JSON:
      {"version", "configuration": {"provider", "replication", "target_nodeset_size"},
       "logs": [{{columns}}]}; kind is replicated, local, in-memory or sealed
    """
    return list_report(await session.cluster.logs())


@command(app, "describe", SEGMENTS)
async def describe_logs(
    session: Session,
    ranges: RangesOrAll = None,
    from_segment_id: Annotated[
        int | None, typer.Option(**bounds(0), help="Begin with this segment.")
    ] = None,
    skip: Annotated[int, typer.Option(**bounds(0), help="Skip the first N segments.")] = 0,
    head: Annotated[
        int | None, typer.Option(**bounds(1), help="Show the first N segments.")
    ] = None,
    tail: Annotated[
        int, typer.Option(**bounds(1), help="Show the last N segments.")
    ] = SEGMENTS_SHOWN_DEFAULT,
    show_all: Annotated[bool, typer.Option("--all", help="Show all segments.")] = False,
    extra: Annotated[
        bool, typer.Option("--extra", help="Also show trim points and segment parameters.")
    ] = False,
) -> Report:
    """Show the segments of logs. ▶ marks the segment that accepts appends.

    Examples:
      restatectl logs describe
      restatectl logs describe 0-2 --extra

    JSON:
      {"version", "configuration": {…}, "logs": [{"id", "segments_total", "trim_point",
       "segments": [{{columns}}]}]}; trim_point is null without --extra
    """
    wanted = checked_ids(ranges)
    window = SegmentRange(from_segment_id, skip, head, None if show_all else tail)
    logs = await session.cluster.logs()
    ids = known_ids("log", wanted, logs.chains)
    trim_points = await _trim_points(session, ids) if extra else None
    return describe_report(logs, ids, window, session.times, trim_points, overview=not wanted)


@command(app, "find-tail", TAILS)
async def find_tails(session: Session, ranges: Ranges) -> Report:
    """Ask the log servers where logs end: the LSN that the next record will get.

    Example:
      restatectl logs find-tail 0-3

    JSON:
      {"logs": [{{columns}}]}; state is OPEN or SEALED, and
       null with the reason in "error" if the tail could not be found
    """
    logs = await session.cluster.logs()
    ids = [LogId(number) for number in checked_ids(ranges)]
    known = [log for log in ids if log in logs.chains]

    async def ask(log: LogId) -> FindTailResponse:
        method, request = ClusterCtrlSvc.FindTail, FindTailRequest(log_id=log)
        return await session.cluster.try_each(method, request, Role.ADMIN, FIND_TAIL_TIMEOUT_MS)

    found = dict(zip(known, await session.cluster.each(known, ask), strict=True))
    return tails_report(ids, found, unknown_text("log", ids, logs.chains))


@command(app, "read")
async def read_log(
    session: Session,
    log: OneLog,
    first: Annotated[
        int, typer.Option("--from", **bounds(0, LSN_MAX), metavar="LSN", help="The first record.")
    ] = 1,
    last: Annotated[
        int | None,
        typer.Option(
            "--to",
            **bounds(1, LSN_MAX),
            metavar="LSN",
            help="The last record. Default: the newest.",
        ),
    ] = None,
    payloads: Payloads = False,
) -> Report:
    """Show the records of a log, decoded, one on each line.

    Of a payload, a line shows only the size, or with --payloads the start. JSON has all of it.

    Examples:
      restatectl logs read 0 --from 61 --to 80
      restatectl logs read 0 --json --payloads

    JSON:
      {"log", "records": [{"lsn", "at", "type", "format", "partition_key", "writer", "command",
       "bytes"}]}; the type trim-gap has "last_lsn", and unreadable has "reason"
    """
    if last is not None and last < first:
        raise UsageError(f"--to {last} is below --from {first}")
    known_ids("log", [log], (await session.cluster.logs()).chains)
    tail = await _print(session, log, pages(session.cluster, log, first, last or LSN_MAX), payloads)
    if tail is not None and tail <= (last or first):
        end = f"ends at LSN {tail - 1}" if tail > 1 else "is empty"
        emit(f"Log {log} {end}.\n", to_stderr=True)
    return PRINTED


@command(app, "tail")
async def tail_log(
    session: Session,
    log: OneLog,
    last: Annotated[
        int, typer.Option("--last", "-n", **bounds(0), help="Begin with the last N records.")
    ] = 10,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Go on with new records, until Ctrl-C.")
    ] = False,
    payloads: Payloads = False,
) -> Report:
    """Show the newest records of a log, as `logs read` does.

    Example:
      restatectl logs tail 0 --follow

    JSON:
      as `logs read`; with --follow, each record is a document on a line of its own
    """
    cluster = session.cluster
    known_ids("log", [log], (await cluster.logs()).chains)
    tail = await tail_of(cluster, log)
    first = max(1, tail - last)
    found = followed(cluster, log, first) if follow else pages(cluster, log, first, tail - 1)
    await _print(session, log, found, payloads, is_endless=follow)
    return PRINTED


async def _print(
    session: Session,
    log: int,
    found: AsyncIterator[ReadLogResponse],
    payloads: bool,
    *,
    is_endless: bool = False,
) -> int | None:
    """Print the records of a log. Returns the tail, if a node has found it."""
    # Only these two commands need the decoders of all records.
    from restate_node.tools.ctl.output.record_rows import RecordFormatter
    from restate_node.tools.ctl.output.record_stream import RecordStream

    documents, tail = RecordFormatter(payloads), None
    form = ("json lines" if is_endless else "document") if session.settings.json else "text"
    with RecordStream(log, form, session.times.format) as stream:
        async for page in found:
            stream.print(one for stretch in page.stretches for one in documents.of(stretch))
            tail = page.tail_lsn if page.HasField("tail_lsn") else tail
    return tail


# ---------------------------------------------------------------- list


def list_report(logs: Logs) -> Report:
    """The report of `logs list`: a header, and the newest segment of each log."""
    newest = newest_segments(logs)
    return Report(_document(logs, LOGS.documents(newest)), (*header(logs), LOGS.table(newest)))


def newest_segments(logs: Logs) -> list[LogSegment]:
    """The last segment of each log."""
    return [LogSegment(log, chain, chain.tail) for log, chain in sorted(logs.chains.items())]


def header(logs: Logs) -> tuple[str, ...]:
    """The header lines: `Log chain v8`, and the configuration of new segments."""
    return (f"Log chain v{logs.version}", *provider_lines(logs.configuration))


def _document(logs: Logs, rows: list[Json]) -> Json:
    configuration = provider_document(logs.configuration)
    return {"version": logs.version, "configuration": configuration, "logs": rows}


# ---------------------------------------------------------------- describe


@dataclass(frozen=True, slots=True)
class SegmentRange:
    """The options that select which segments of a chain to show.

    Without `head` and `tail`, all segments that the other options leave are shown.
    """

    from_segment: int | None = None
    skip: int = 0
    head: int | None = None
    tail: int | None = None

    def of(self, segments: Sequence[Segment]) -> Sequence[Segment]:
        """The part of the segments that is shown."""
        first = self.from_segment or 0
        left = [segment for segment in segments if segment.index >= first][self.skip :]
        if self.head is not None:
            return left[: self.head]
        return left if self.tail is None else left[-self.tail :]


def describe_report(
    logs: Logs,
    ids: Sequence[LogId],
    window: SegmentRange,
    times: TimeStyle,
    trim_points: dict[LogId, int] | None = None,
    *,
    overview: bool,
) -> Report:
    """The report of `logs describe`: a header, then a table of segments for each log.

    With `overview`, the list of all logs comes before the tables.
    """
    blocks: list[Block] = [*header(logs)]
    if overview:
        blocks.append(LOGS.table(newest_segments(logs)))
    described: list[Json] = []
    for log in ids:
        chain = logs.chains[log]
        shown = [LogSegment(log, chain, segment) for segment in window.of(chain.segments)]
        blocks += ["", f"Log Id: {log} (v{logs.version})"]
        if trim_points is not None:
            blocks.append(f"Trim Point LSN: {trim_points[log]}")
        blocks += [SEGMENTS.table(shown, times, extra=trim_points is not None), "---"]
        blocks.append(f"{len(shown)}/{len(chain.segments)} segments shown.")
        described.append(
            {
                "id": log,
                "segments_total": len(chain.segments),
                "trim_point": trim_points.get(log) if trim_points is not None else None,
                "segments": SEGMENTS.documents(shown),
            }
        )
    return Report(_document(logs, described), tuple(blocks))


async def _trim_points(session: Session, ids: Sequence[LogId]) -> dict[LogId, int]:
    async def ask(log: LogId) -> int:
        request = DescribeLogRequest(log_id=log)
        response = await session.cluster.ask_admin(ClusterCtrlSvc.DescribeLog, request)
        return response.trim_point

    answers = await session.cluster.each(ids, ask)
    trim_points: dict[LogId, int] = {}
    for log, answer in zip(ids, answers, strict=True):
        if isinstance(answer, CtlError):
            raise CtlError(f"trim point of log {log}: {answer}")
        trim_points[log] = answer
    return trim_points


# ---------------------------------------------------------------- tails


def tails_report(
    ids: Sequence[LogId],
    found: dict[LogId, FindTailResponse | CtlError],
    unknown: str | None,
) -> Report:
    """Report the tail of each requested log. A failure gets both a row and a problem line."""
    rows = [ResultRow(log, found.get(log, CtlError("Unknown log-id"))) for log in ids]
    problems = [unknown] if unknown else []
    problems += [
        f"tail of log {row.subject}: {row.error}"
        for row in rows
        if row.error and row.subject in found
    ]
    return Report({"logs": TAILS.documents(rows)}, (TAILS.table(rows),), tuple(problems))

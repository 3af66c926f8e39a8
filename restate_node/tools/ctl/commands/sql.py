"""`restatectl sql`: questions about the cluster in SQL.

The nodes run the query; this command shows the answer.
"""

from __future__ import annotations

import json
import re
from typing import Annotated, Final

import typer

from restate_node.installation import Extra
from restate_node.tools.ctl.client.admin_api import Refused
from restate_node.tools.ctl.client.failures import CallsFailed
from restate_node.tools.ctl.client.row_stream import follow_rows
from restate_node.tools.ctl.command import Session, command, single
from restate_node.tools.ctl.commands.invocations import selection
from restate_node.tools.ctl.commands.invocations.selection import Row
from restate_node.tools.ctl.errors import AnswerTooLarge, CtlError
from restate_node.tools.ctl.output.render import PRINTED, Block, Report
from restate_node.types.introspection import USER_TABLES
from restate_node.types.nodes import Role
from restate_node.wire.pb.cluster_ctrl_pb2 import QueryRequest
from restate_node.wire.pb.methods import ClusterCtrlSvc

app = single()
_MISSING_TABLE: Final = re.compile(r"table 'restate\.public\.([^']*)' not found")
_SHOW_TABLES: Final = re.compile(r"\s*show\s+tables[\s;]*", re.IGNORECASE)
_as_line = json.JSONEncoder(ensure_ascii=False).encode
_EXPORT: Final = "export it with --jsonl"
_CUT: Final = "the answer is incomplete"


@command(app, "sql")
async def sql(
    session: Session,
    query: Annotated[str, typer.Argument(metavar="QUERY", help="One SQL statement.")],
    jsonl: Annotated[
        bool, typer.Option("--jsonl", help="Print one JSON object per row and line.")
    ] = False,
) -> Report:
    """Run a query over nodes, logs, logs_tail_segments, partitions, partition_state,
    partition_replica_set, config, loglet_workers, bifrost_read_streams and workers.

    Each node contributes rows to the last four. The command reports nodes that do not answer. A
    query may read the tables of the admin API instead, such as sys_invocation and state.
    `show tables` lists both kinds.

    Examples:
      restatectl sql "select name, state from nodes"
      restatectl sql "describe partition_state"
      restatectl sql "select target, status from sys_invocation limit 10"
      restatectl sql --json "select * from logs where sequencer = 'N1:1'"

    JSON:
      [{column: value, …}]: an object per row, without columns that are null
    """
    try:  # Few commands need pyarrow.
        from restate_node.tools.ctl.output.sql_rows import ResultSet, read_answer
    except ModuleNotFoundError:
        raise CtlError(
            f"the answer cannot be read without pyarrow: run {Extra.SQL.command}"
        ) from None

    warnings: tuple[str, ...] = ()
    try:
        responses = await session.cluster.collect_from_any(
            ClusterCtrlSvc.Query, QueryRequest(query=query), Role.ADMIN
        )
    except CtlError as error:
        if (missing := _MISSING_TABLE.search(str(error))) is None:
            raise
        if all(known.name != missing[1] for known in USER_TABLES):
            raise CtlError(f"{missing[0]}: `restatectl sql --help` lists the tables") from None
        if jsonl and not session.settings.json:
            await _export(session, query)
            return PRINTED
        answer = ResultSet.of(await _of_admin_api(session, query))
    else:
        answer = read_answer(response.encoded for response in responses)
        warnings = tuple(
            f"rows of {warning.node_id} are missing: {warning.message}"
            for response in responses
            for warning in response.warnings
        )
        if _SHOW_TABLES.fullmatch(query):
            own, others = answer.objects(), await _of_admin_api(session, query)
            answer = ResultSet.of([*(row for row in others if row not in own), *own])
    objects = answer.objects()
    blocks: tuple[Block, ...] = (
        answer.table(),
        f"{len(objects)} row{'' if len(objects) == 1 else 's'}",
    )
    if jsonl:
        blocks = tuple(map(_as_line, objects))
    return Report(objects, blocks, warnings)


async def _export(session: Session, query: str) -> None:
    """Print each row as it arrives. Raises CtlError."""
    printed = 0

    def show(rows: list[Row]) -> None:
        nonlocal printed
        session.show(*map(_as_line, rows))
        printed += len(rows)

    is_whole = False
    try:
        await follow_rows(session.cluster, query, session.settings.long_request_timeout_ms, show)
        is_whole = True
    except (CallsFailed, Refused) as error:
        reason = str(error).removeprefix("Datafusion error: ")
        raise _explained(CtlError(f"the query has failed: {reason}")) from None
    finally:
        if printed and not is_whole:
            session.show(_CUT)  # It is no JSON, so a reader fails even without the exit code.


async def _of_admin_api(session: Session, query: str) -> list[Row]:
    try:
        return await selection.query(session, query, "the query has failed")
    except CtlError as error:
        if isinstance(error.__context__, AnswerTooLarge):
            raise CtlError(f"{error}, or {_EXPORT}") from None
        raise _explained(error) from None


def _explained(error: CtlError) -> CtlError:
    if (missing := _MISSING_TABLE.search(str(error))) is None:
        return error
    advice = "a query reads either the cluster's tables or those of the admin API"
    return CtlError(f"{missing[0]}: {advice}")

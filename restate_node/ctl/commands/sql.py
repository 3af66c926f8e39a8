"""`restatectl sql`: questions about the cluster in SQL.

The nodes run the query; this command shows the answer.
"""

from __future__ import annotations

import json
import re
from typing import Annotated, Final

import typer

from restate_node.ctl.command import Session, command, single
from restate_node.ctl.errors import CtlError
from restate_node.ctl.output.render import Block, Report
from restate_node.installation import Extra
from restate_node.types.introspection import USER_TABLES
from restate_node.types.nodes import Role
from restate_node.wire.pb.cluster_ctrl_pb2 import QueryRequest
from restate_node.wire.pb.methods import ClusterCtrlSvc

app = single()
_MISSING_TABLE: Final = re.compile(r"table 'restate\.public\.([^']*)' not found")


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

    Each node contributes rows to the last four. The command reports nodes that do not answer.

    Examples:
      restatectl sql "select name, state from nodes"
      restatectl sql "describe partition_state"
      restatectl sql --json "select * from logs where sequencer = 'N1:1'"

    JSON:
      [{column: value, …}]: an object per row, without columns that are null
    """
    try:
        from restate_node.ctl.output.sql_rows import (
            read_answer,  # pyarrow: no other command needs it
        )
    except ModuleNotFoundError:
        raise CtlError(
            f"the answer cannot be read without pyarrow: run {Extra.SQL.command}"
        ) from None

    try:
        responses = await session.cluster.collect_from_any(
            ClusterCtrlSvc.Query, QueryRequest(query=query), Role.ADMIN
        )
    except CtlError as error:
        if (missing := _MISSING_TABLE.search(str(error))) is None:
            raise
        raise CtlError(f"{missing[0]}: {_where_to_find(missing[1])}") from None
    answer = read_answer(response.encoded for response in responses)
    warnings = tuple(
        f"rows of {warning.node_id} are missing: {warning.message}"
        for response in responses
        for warning in response.warnings
    )
    objects = answer.objects()
    blocks: tuple[Block, ...] = (
        answer.table(),
        f"{len(objects)} row{'' if len(objects) == 1 else 's'}",
    )
    if jsonl:
        blocks = tuple(json.dumps(row, ensure_ascii=False) for row in objects)
    return Report(objects, blocks, warnings)


def _where_to_find(table: str) -> str:
    if any(known.name == table for known in USER_TABLES):
        return (
            "this command has only the tables of the cluster: use `restate sql`, "
            "the page SQL of the web UI, or POST /query at the admin API"
        )
    return "`restatectl sql --help` lists the tables"

"""`restatectl storage`: the databases on the disks of the nodes."""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Annotated

import typer

from restate_node.tools.ctl.command import Session, command, noun
from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ctl.node_lists import known_nodes, resolve_nodes
from restate_node.tools.ctl.output.render import Cell, CellLike, Json, Report, Style, Table
from restate_node.types.ids import PlainNodeId, plain_text
from restate_node.wire.pb.methods import NodeCtlSvc
from restate_node.wire.pb.node_ctl_svc_pb2 import (
    TriggerCompactionRequest,
    TriggerCompactionResponse,
)

COMPACTION_TIMEOUT_MS = 30 * 60 * 1000
COLUMNS = ("NODE", "DATABASE", "STATUS", "COLUMN FAMILIES")


class DatabaseKind(Enum):
    """Kinds of databases."""

    PARTITION_STORE = "partition-store"
    LOG_SERVER = "log-server"
    METADATA_SERVER = "metadata-server"


app = noun("The databases on the disks of the nodes.")


@command(app, "compact")
async def compact(
    session: Session,
    database: Annotated[
        list[DatabaseKind] | None,
        typer.Option("--database", "-d", help="Only this kind. Default: all."),
    ] = None,
    node: Annotated[
        list[str] | None,
        typer.Option("--node", "-n", metavar="NODES", help="Only these nodes: N1,N2."),
    ] = None,
) -> Report:
    """Compact RocksDB databases, to free the disk space of deleted records.

    It returns when the space is free, and also works on a full disk. A compaction reads and writes
    much data, so appends may be slower meanwhile.

    Example:
      restatectl storage compact --database log-server --node N1

    JSON:
      {"results": [{"node", "database", "success", "column_families", "error"}]}
    """
    configuration = await session.cluster.nodes_configuration()
    named = known_nodes(resolve_nodes(node or (), configuration), configuration)
    nodes = named or configuration.all_nodes()
    request = TriggerCompactionRequest(databases=[f"DK_{kind.name}" for kind in database or ()])
    session.show(f"Triggering compaction on {len(nodes)} node(s)...")

    method = NodeCtlSvc.TriggerCompaction
    answers = await session.cluster.ask_nodes(nodes, method, request, COMPACTION_TIMEOUT_MS)
    return compaction_report(answers)


def compaction_report(
    answers: Mapping[PlainNodeId, TriggerCompactionResponse | CtlError],
) -> Report:
    """Report a compaction with a row per database. A failure gets a row and a problem line."""
    rows: list[tuple[CellLike, ...]] = []
    documents: list[Json] = []
    problems: list[str] = []
    for node, answer in answers.items():
        name = plain_text(node)
        if isinstance(answer, CtlError):
            rows.append((name, "", Cell("FAILED", Style.BAD), ""))
            problems.append(f"compaction on {name}: {answer}")
            continue
        for result in answer.results:
            status = Cell("OK", Style.GOOD) if result.success else Cell("FAILED", Style.BAD)
            rows.append((name, result.db_name, status, result.column_families_compacted))
            if not result.success:
                problems.append(f"compaction of {result.db_name} on {name}: {result.error}")
            documents.append(
                {
                    "node": name,
                    "database": result.db_name,
                    "success": result.success,
                    "column_families": result.column_families_compacted,
                    "error": None if result.success else result.error,
                }
            )
    succeeded = sum(isinstance(row[2], Cell) and row[2].text == "OK" for row in rows)
    tail = f"Compaction results: {succeeded} succeeded, {len(problems)} failed"
    return Report({"results": documents}, (Table(COLUMNS, tuple(rows)), tail), tuple(problems))

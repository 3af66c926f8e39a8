"""`restatectl replicated-loglet repair`: restores the records that a log server has lost.

    StartRepair to the node itself ─▶ GetRepair again and again ─▶ done, or why not

The node runs the repair; this command starts it and shows its progress. If the command is
interrupted, the repair goes on. Starting the command again shows the progress of the same repair.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from typing import Annotated

import typer

from restate_node.tools.ctl.arguments import DryRun
from restate_node.tools.ctl.command import Session, command, part
from restate_node.tools.ctl.errors import UNKNOWN_HOST, CallFailed, CtlError
from restate_node.tools.ctl.node_lists import check_role, known_nodes, resolve_node
from restate_node.tools.ctl.output.columns import Column, Columns
from restate_node.tools.ctl.output.progress import ProgressBar, bar_line
from restate_node.tools.ctl.output.render import Block, Json, Report
from restate_node.types.ids import LogletId, PlainNodeId, loglet_text, plain_text
from restate_node.types.nodes import Node, Role, StorageState
from restate_node.wire.pb.methods import OperatorSvc
from restate_node.wire.pb.operator_pb2 import (
    GetRepairRequest,
    MissingRecords,
    RepairProgress,
    StartRepairRequest,
)

app = part()

POLL_AGAIN_S = 0.2
SILENCES_MAX = 5
"""Answers that may be missing before the node counts as lost; each waits for the time-outs."""
OPTION = "log-server.repair-after-data-loss = true"
PHASES = {"closing": "Moving logs", "copying": "Copying", "returning": "Returning"}
MISSING = Columns[MissingRecords](
    Column("L-ID", "log", "log_id"),
    Column("LOGLET-ID", "loglet_id", lambda row: loglet_text(LogletId(row.loglet_id))),
    Column("FROM-OFFSET", "from_offset", "from_offset"),
    Column("TO-OFFSET", "to_offset", "to_offset"),
    Column("RECORDS", "", lambda row: row.to_offset - row.from_offset + 1),
    Column("SOURCES", "sources", lambda row: [f"N{n}" for n in sorted(row.sources)], ", ".join),
)


@command(app, "repair", MISSING)
async def repair(
    session: Session,
    node: Annotated[str, typer.Option(metavar="NODE", help="The log server: N3, or its name.")],
    dry_run: DryRun = False,
) -> Report:
    """Verify a log server, copy what it lacks from its peers, and make it read-write again.

    The node must be running. One with an empty disk stays up, and waits for this command.
    Further members of its host that have lost their data are repaired with it.
    If the node has lost its vote in the metadata cluster, the repair restores that, too.
    The repair first moves logs off the node. It overwrites nothing: if a record differs between
    log servers or has no copy left, the command reports it, and the storage state stays. You can
    interrupt and repeat the command at any time.

    Examples:
      restatectl replicated-loglet repair --node N3 --dry-run
      restatectl replicated-loglet repair --node N3

    JSON:
      {"node", "dry_run", "outcome", "before", "after", "loglets", "records", "copied", "bytes",
       "logs_closed", "vote_restored", "missing": [{{columns}}],
       "problems"}, and the same of such further members in "members"
    """
    configuration = await session.cluster.nodes_configuration()
    number = resolve_node(node, configuration)
    (entry,) = known_nodes([number], configuration)
    check_role([entry], Role.LOG_SERVER)
    host = (one for one in configuration.log_servers() if one.host == entry.host and one != entry)
    lost = [one for one in host if one.storage_state is StorageState.DATA_LOSS]
    bar = ProgressBar()
    try:
        progress = await _to_its_end(session, entry, dry_run, bar)
        members = [(one.id, await _to_its_end(session, one, dry_run, bar)) for one in lost]
    finally:
        bar.clear()
    return repair_report(number, progress, members)


def repair_report(
    node: PlainNodeId,
    progress: RepairProgress,
    members: Sequence[tuple[PlainNodeId, RepairProgress]] = (),
) -> Report:
    """The result of a repair or of its dry run."""
    repairs = [(plain_text(number), one) for number, one in ((node, progress), *members)]
    document, *further = (_document(*one) for one in repairs)
    return Report(
        {**document, "members": further} if further else document,
        tuple(block for one in repairs for block in _blocks(*one)),
        tuple(
            f"{name} cannot be repaired: {text}" for name, one in repairs for text in one.problems
        ),
    )


def _document(name: str, progress: RepairProgress) -> dict[str, Json]:
    return {
        "node": name,
        "dry_run": progress.dry_run,
        "outcome": progress.phase,
        "before": progress.storage_state_before,
        "after": progress.storage_state,
        "loglets": progress.loglets_total,
        "records": progress.records_total,
        "copied": progress.records_copied,
        "bytes": progress.bytes_copied,
        "logs_closed": list(progress.logs_closed),
        "vote_restored": progress.vote_restored,
        "missing": MISSING.documents(progress.missing),
        "problems": list(progress.problems),
    }


def progress_line(name: str, progress: RepairProgress) -> str:
    """Format the progress of a log server's repair as a progress bar."""
    title = f"{PHASES.get(progress.phase, 'Ending')} {name}"
    megabytes = progress.bytes_copied / 1_000_000
    detail = f"records, {progress.records_copied} copied ({megabytes:.1f} MB)"
    return bar_line(title, progress.records_checked, progress.records_total, detail)


# ---------------------------------------------------------------- asking


async def _to_its_end(
    session: Session, node: Node, dry_run: bool, bar: ProgressBar
) -> RepairProgress:
    cluster, name = session.cluster, plain_text(node.id)
    node_client = cluster.client_for(node)
    start = StartRepairRequest(node=node.id, dry_run=dry_run)
    try:
        progress = await cluster.call(node_client, OperatorSvc.StartRepair, start)
    except CallFailed as failure:
        raise CtlError(_not_started(node, failure)) from None
    silences = 0
    while progress.phase not in ("done", "refused"):
        bar.draw(progress_line(name, progress))
        await asyncio.sleep(POLL_AGAIN_S)
        try:
            progress = await cluster.call(
                node_client, OperatorSvc.GetRepair, GetRepairRequest(node=node.id)
            )
            silences = 0
        except CallFailed as failure:
            silences += 1
            if not failure.unreachable or silences >= SILENCES_MAX:
                text = f"{name} fell silent during its repair: {failure}; start it, then repeat"
                raise CtlError(text) from None
            cluster.forgive()
    return progress


def _not_started(node: Node, failure: CallFailed) -> str:
    name = plain_text(node.id)
    if failure.reason == UNKNOWN_HOST:  # It may well run.
        return str(failure)
    if failure.unreachable and node.storage_state is StorageState.DATA_LOSS:
        return f"{name} does not answer: start it, with `{OPTION}` if it stops again ({failure})"
    if failure.unreachable:
        return f"{name} does not answer: start it, then repeat ({failure})"
    return str(failure)


# ---------------------------------------------------------------- showing


def _blocks(name: str, progress: RepairProgress) -> Iterator[Block]:
    before, after = progress.storage_state_before, progress.storage_state
    moved = ", ".join(str(log) for log in sorted(progress.logs_closed))
    verified = (
        f"{progress.records_checked} of {progress.records_total} records in "
        f"{progress.loglets_total} loglets verified"
    )
    if progress.vote_restored:
        verb = "would vote" if progress.dry_run else "votes"
        yield f"{name} {verb} in the metadata cluster again"
    if progress.dry_run:
        if moved:
            yield f"Logs that would be moved off {name} first: {moved}"
        if progress.missing:
            yield MISSING.table(progress.missing)
        yield f"{verified}, {progress.records_copied} would be copied; nothing was changed"
    elif progress.phase == "done" and before == "read-write":
        what = "no records" if progress.vote_restored else "nothing"
        yield f"{name} is read-write already: {what} to repair"
    else:
        if moved:
            yield f"Logs moved off {name} first: {moved}"
        megabytes = progress.bytes_copied / 1_000_000
        yield f"{verified}, {progress.records_copied} copied ({megabytes:.1f} MB)"
        if progress.phase == "done":
            yield f"✅ Node {name} storage-state updated from {before} to {after}"

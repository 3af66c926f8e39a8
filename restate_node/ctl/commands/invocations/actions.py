"""`restatectl invocations cancel`, `kill`, `pause`, `resume`, `restart` and `purge`.

Each action names the invocations that still need it. So a second run does the rest, and repeats
nothing. `batches` is the loop that they share.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Annotated, Final

import typer

from restate_node.ctl.arguments import DryRun
from restate_node.ctl.command import Session, command, part
from restate_node.ctl.commands.invocations.batches import Action, act
from restate_node.ctl.commands.invocations.selection import (
    Filter,
    Row,
    Status,
    filtered,
    literal,
    literals,
    query,
)
from restate_node.ctl.output.render import Report
from restate_node.wire.pb.invocations_pb2 import ActResult, Subject

Rate = Annotated[int | None, typer.Option(min=1, metavar="N", help="At most N in a second.")]

_OPEN: Final = Status.UNFINISHED.condition
_RESTART_NOTE: Final = '%"restart-as-new"'
_IS_RESTARTED: Final = f"""coalesce(last_operation = 'restart-as-new' and (restarted_from is null
    or operations_json like '{_RESTART_NOTE}{_RESTART_NOTE}%'), false)"""
"""A restart leaves a note on both invocations, so a new one has been restarted if it has two."""

CANCEL: Final = Action(
    "cancel",
    "cancelled",
    f"{_OPEN} and coalesce(last_operation, '') <> 'cancel'",
    "has ended, or is being cancelled",
)
KILL: Final = Action("kill", "killed", _OPEN, "has ended")
PAUSE: Final = Action(
    "pause",
    "paused",
    "status in ('ready', 'running', 'backing-off', 'suspended')",
    "is paused, has not begun, or has ended",
)
RESUME: Final = Action(
    "resume", "resumed", "status in ('paused', 'backing-off')", "is not paused", needless=()
)
RESTART: Final = Action(
    "restart",
    "restarted",
    f"status = 'completed' and not {_IS_RESTARTED}",
    "has not ended, or has been restarted",
    route="restart-as-new",
    needless=(),
)
PURGE: Final = Action("purge", "purged", "status = 'completed'", "has not ended")

app = part()


@command(app, "cancel")
@filtered
async def cancel(
    session: Session, chosen: Filter, rate: Rate = None, dry_run: DryRun = False
) -> Report:
    """Cancel invocations, and the calls that they wait for. Handlers can undo their work.

    Example:
      restatectl invocations cancel --service Order --before '7d ago'

    JSON:
      {"matched", "done", "refused", "errors": [{"id", "error"}], "restarts": {old id: new id}}
    """
    return await act(session, CANCEL, chosen, rate, dry_run)


@command(app, "kill")
@filtered
async def kill(
    session: Session, chosen: Filter, rate: Rate = None, dry_run: DryRun = False
) -> Report:
    """End invocations at once, and the calls that they wait for. Handlers undo nothing.

    Example:
      restatectl invocations kill --service Order --status paused

    JSON:
      as `invocations cancel`
    """
    return await act(session, KILL, chosen, rate, dry_run)


@command(app, "pause")
@filtered
async def pause(
    session: Session, chosen: Filter, rate: Rate = None, dry_run: DryRun = False
) -> Report:
    """Start no attempt of these invocations until they are resumed. Their keys stay locked.

    Example:
      restatectl invocations pause --service Order --status retrying

    JSON:
      as `invocations cancel`
    """
    return await act(session, PAUSE, chosen, rate, dry_run)


@command(app, "resume")
@filtered
async def resume(
    session: Session,
    chosen: Filter,
    to: Annotated[
        str, typer.Option(metavar="DEPLOYMENT", help="Continue on this deployment, or on 'latest'.")
    ] = "keep",
    rate: Rate = None,
    dry_run: DryRun = False,
) -> Report:
    """Continue paused invocations. With ids or `--status retrying`, also retry failing ones now.

    Example:
      restatectl invocations resume --service Order --to latest

    JSON:
      as `invocations cancel`
    """
    action = replace(RESUME, deployment=to)
    if not chosen.ids and chosen.status is None:
        action = replace(action, needed=Status.PAUSED.condition)
    return await act(session, action, chosen, rate, dry_run)


@command(app, "restart")
@filtered
async def restart(
    session: Session,
    chosen: Filter,
    step: Annotated[
        str | None,
        typer.Option(
            "--from",
            metavar="STEP",
            help="Keep the steps before this one: its number, or the last step of this name.",
        ),
    ] = None,
    key: Annotated[
        str | None,
        typer.Option(metavar="NEW", help="The new key of a workflow. {key} is the old one."),
    ] = None,
    rate: Rate = None,
    dry_run: DryRun = False,
) -> Report:
    """Run ended invocations again on the newest code, once each, with new ids.

    Without ids or `--status`, only failed invocations are restarted. A workflow needs `--key`.

    Examples:
      restatectl invocations restart --service Mail --failure 'quota exceeded' --rate 20
      restatectl invocations restart --service Order --from charge --key '{key}-2'

    JSON:
      as `invocations cancel`
    """
    action = replace(RESTART, subjects=partial(_restarts, session, step, key))
    if not chosen.ids and chosen.status is None:
        action = replace(action, needed=f"{Status.FAILED.condition} and {action.needed}")
    return await act(session, action, chosen, rate, dry_run)


@command(app, "purge")
@filtered
async def purge(
    session: Session, chosen: Filter, rate: Rate = None, dry_run: DryRun = False
) -> Report:
    """Delete the results and journals of ended invocations. Their keys can then run again.

    Example:
      restatectl invocations purge --status failed --before '1h ago'

    JSON:
      as `invocations cancel`
    """
    return await act(session, PURGE, chosen, rate, dry_run)


async def _restarts(
    session: Session, step: str | None, key: str | None, rows: list[Row]
) -> list[Subject | ActResult]:
    """Give each restart its last kept entry and its key, or refuse it if it lacks the step."""
    indexes = {} if step is None else await _indexes_of_step(session, step, rows)
    subjects: list[Subject | ActResult] = []
    for row in rows:
        subject = Subject(id=row["id"])
        if key is not None:
            subject.key = key.replace("{key}", row.get("key", ""))
        if step is None:
            subjects.append(subject)
        elif subject.id in indexes:
            subject.last_entry = max(0, indexes[subject.id] - 1)
            subjects.append(subject)
        else:
            error = f"the journal of {subject.id} has no step '{step}', or is not kept"
            subjects.append(ActResult(id=subject.id, error=error))
    return subjects


async def _indexes_of_step(session: Session, step: str, rows: list[Row]) -> dict[str, int]:
    """The journal entry of the step, by invocation. Steps are numbered as on the page."""
    column = "cast(number as varchar)" if step.isdecimal() else "name"
    found = await query(
        session,
        f"""select id, max(index) as entry from (
            select id, index, name, row_number() over (partition by id order by index) - 1 as number
            from sys_journal
            where id in {literals(row["id"] for row in rows)} and entry_type like 'Command:%'
        ) where {column} = {literal(step)} group by id""",
    )
    return {row["id"]: row["entry"] for row in found}

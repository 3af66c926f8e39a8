"""`restatectl schedules`: handlers that the cluster calls at certain times."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Mapping
from datetime import datetime
from http import HTTPStatus
from typing import Annotated, Any
from urllib.parse import urlencode

import msgspec
import typer

from restate_node.tools.ctl.client.admin_api import Refused, call_admin_api, path_of
from restate_node.tools.ctl.command import Session, command, noun
from restate_node.tools.ctl.edits.compare_and_swap import EDIT_ATTEMPTS_MAX
from restate_node.tools.ctl.errors import UsageError
from restate_node.tools.ctl.output.columns import Column, Columns, Instant, via
from restate_node.tools.ctl.output.render import Report
from restate_node.types.execution.schedule_models import (
    SchedulePage,
    ScheduleRun,
    ScheduleView,
    fields_in,
    revised,
)
from restate_node.types.execution.schedules import CatchUp, Overlap, unix_ms_of
from restate_node.types.texts.decoding import UNDECODABLE

Name = Annotated[str, typer.Argument(metavar="NAME")]


def _when(view: ScheduleView) -> str:
    return f"every {view.every}" if view.cron is None else f"{view.cron} ({view.time_zone})"


def _moment(time: datetime) -> Instant:
    return Instant(unix_ms_of(time), is_planned=True)


def _option(metavar: str, text: str) -> Any:
    return typer.Option(metavar=metavar, help=text)


Cron = Annotated[str | None, _option("EXPRESSION", "Such as '30 2 * * MON-FRI'.")]
Every = Annotated[str | None, _option("DURATION", "An interval instead, such as 15m.")]
Body = Annotated[str | None, _option("JSON", "The argument of the handler.")]
Start = Annotated[str | None, _option("TIME", "Such as 2030-01-31T06:00:00Z.")]
End = Annotated[str | None, _option("TIME", "No moment lies after it.")]
Scope = Annotated[str | None, _option("NAME", "The scope of the runs.")]
LimitKey = Annotated[str | None, _option("KEY", "Their limit key in that scope.")]
_CATCH_UP = "Which missed moments get a run."
_JITTER = "Delay each run by up to this time."

COLUMNS = Columns[ScheduleView](
    Column("NAME", "", "name"),
    Column("TARGET", "", "target"),
    Column("WHEN", "", _when),
    Column("STATUS", "", "status"),
    Column("NEXT", "", via("next_run_at", _moment)),
    Column("STARTED", "", "started"),
    Column("SKIPPED", "", "skipped"),
    Column("QUEUED", "", "queued"),
    Column(
        "RUNNING", "", lambda view: view.last_run if view.running else None, "{0.invocation_id}"
    ),
)
"""The columns of the table only. The JSON is that of the admin API."""

app = noun("Handlers that the cluster calls at certain times.")


@command(app, "list")
async def list_schedules(session: Session) -> Report:
    """All schedules, with their next runs.

    Example:
      restatectl schedules list

    JSON:
      {"schedules": [as GET /schedules/NAME of the admin API]}
    """
    views: list[ScheduleView] = []
    first = ""
    while first is not None:
        route = f"GET /schedules?{urlencode({'from': first})}"
        page = await call_admin_api(session.cluster, route, None, SchedulePage)
        views += page.schedules
        first = page.next
    notes = [f"{view.name} is paused: {view.problem}" for view in views if view.problem]
    table = COLUMNS.table(views, session.times) if views else "There are no schedules."
    return Report({"schedules": msgspec.to_builtins(views)}, (table, *notes))


@command(app, "create")
async def create(
    session: Session,
    name: Name,
    target: Annotated[str, typer.Argument(metavar="SERVICE[/KEY]/HANDLER")],
    *,
    cron: Cron = None,
    every: Every = None,
    time_zone: Annotated[str | None, _option("ZONE", "Of --cron. [default: UTC]")] = None,
    body: Body = None,
    overlap: Annotated[
        Overlap | None,
        typer.Option(help="If the last run has not ended. [default: skip; queue to catch up all]"),
    ] = None,
    catch_up: Annotated[CatchUp, typer.Option(help=_CATCH_UP)] = "last",
    jitter: Annotated[str, _option("DURATION", _JITTER)] = "0s",
    start: Start = None,
    end: End = None,
    scope: Scope = None,
    limit_key: LimitKey = None,
) -> Report:
    """Create a schedule. If an equal one exists, nothing changes.

    Example:
      restatectl schedules create nightly Reports/send --cron '30 2 * * *' --body '"sales"'

    JSON:
      as POST /schedules of the admin API
    """
    if (cron is None) == (every is None):
        raise UsageError("give either --cron or --every")
    call = {"target": target, "scope": scope, "limit_key": limit_key, **_body(body)}
    timing = {"cron": cron, "every": every, "time_zone": time_zone, "start": start, "end": end}
    policies = {"overlap": overlap, "catch_up": catch_up, "jitter": jitter}
    given = {field: value for field, value in (timing | policies).items() if value is not None}
    new = {"name": name, **call, **given}
    view = await call_admin_api(session.cluster, "POST /schedules", new, ScheduleView)
    return _report(session, view)


@command(app, "update")
async def update(
    session: Session,
    name: Name,
    target: Annotated[str | None, typer.Argument(metavar="[SERVICE[/KEY]/HANDLER]")] = None,
    *,
    cron: Cron = None,
    every: Every = None,
    time_zone: Annotated[str | None, _option("ZONE", "Of --cron.")] = None,
    body: Body = None,
    overlap: Annotated[Overlap | None, typer.Option(help="If the last run has not ended.")] = None,
    catch_up: Annotated[CatchUp | None, typer.Option(help=_CATCH_UP)] = None,
    jitter: Annotated[str | None, _option("DURATION", _JITTER)] = None,
    start: Start = None,
    end: End = None,
    scope: Scope = None,
    limit_key: LimitKey = None,
) -> Report:
    """Change the given fields of a schedule. No run is lost or repeated. '' resets a field.

    Example:
      restatectl schedules update nightly --cron '0 3 * * *' --end ''

    JSON:
      as `schedules create`
    """
    call = {"target": target, "scope": scope, "limit_key": limit_key}
    timing = {"cron": cron, "every": every, "time_zone": time_zone, "start": start, "end": end}
    policies = {"overlap": overlap, "catch_up": catch_up, "jitter": jitter}
    given = (call | timing | policies).items()
    changes = {field: value or msgspec.UNSET for field, value in given if value is not None}
    changes |= {"body": msgspec.UNSET} if body == "" else _body(body)
    return _report(session, await _updated(session, name, changes))


@command(app, "pause")
async def pause(session: Session, name: Name) -> Report:
    """Start no more runs. A run that has started continues, and queued runs are dropped.

    Example:
      restatectl schedules pause nightly

    JSON:
      as `schedules create`
    """
    route = path_of("POST /schedules/{}/pause", name)
    return _report(session, await call_admin_api(session.cluster, route, None, ScheduleView))


@command(app, "resume")
async def resume(session: Session, name: Name) -> Report:
    """Continue with the next moment. Moments during the pause get no run.

    Example:
      restatectl schedules resume nightly

    JSON:
      as `schedules create`
    """
    route = path_of("POST /schedules/{}/resume", name)
    return _report(session, await call_admin_api(session.cluster, route, None, ScheduleView))


@command(app, "delete")
async def delete(session: Session, name: Name) -> Report:
    """Remove a schedule. A run that has started continues.

    Example:
      restatectl schedules delete nightly --yes

    JSON:
      {"deleted"}
    """
    session.require(f"Delete schedule {name}?")
    route, lost = path_of("DELETE /schedules/{}", name), asyncio.Event()
    try:
        await call_admin_api(session.cluster, route, None, type(None), on_lost=lost.set)
    except Refused as refused:
        if not (lost.is_set() and refused.status == HTTPStatus.NOT_FOUND):
            raise
    return Report({"deleted": name}, (f"Deleted schedule {name}",))


@command(app, "run-now")
async def run_now(session: Session, name: Name) -> Report:
    """Add one run, also to a paused schedule. The schedule's overlap policy applies.

    Example:
      restatectl schedules run-now nightly

    JSON:
      {"moment", "invocation_id"}
    """
    route, key = path_of("POST /schedules/{}/run-now", name), secrets.token_hex()
    run = await call_admin_api(session.cluster, route, None, ScheduleRun, idempotency_key=key)
    return Report(msgspec.to_builtins(run), (f"Added run {run.invocation_id}",))


async def _updated(session: Session, name: str, changes: Mapping[str, object]) -> ScheduleView:
    """Update a schedule by compare-and-swap, and return the result.

    After a concurrent update, the schedule is read again, and the changes are applied to that.
    """
    view, tries_left = await _read(session, name), EDIT_ATTEMPTS_MAX
    route = path_of("PUT /internal/schedules/{}", name)
    while True:
        expected = msgspec.json.encode(revised(view, {}))
        change = {"expected": msgspec.Raw(expected), "wanted": revised(view, changes)}
        try:
            return await call_admin_api(session.cluster, route, change, ScheduleView)
        except Refused:
            view, tries_left = await _read(session, name), tries_left - 1
            if msgspec.json.encode(revised(view, {})) == expected or not tries_left:
                raise


async def _read(session: Session, name: str) -> ScheduleView:
    """A schedule with its body as it is stored."""
    route = path_of("GET /schedules/{}", name)
    stored = await call_admin_api(session.cluster, route, None, msgspec.Raw)
    return msgspec.convert(fields_in(stored), ScheduleView)


def _body(text: str | None) -> dict[str, Any]:
    try:
        return {} if text is None else {"body": msgspec.json.decode(text, type=msgspec.Raw)}
    except UNDECODABLE as error:
        raise UsageError(f"--body: {error}; write a string as '\"text\"'") from None


def _report(session: Session, view: ScheduleView) -> Report:
    return Report(msgspec.to_builtins(view), (COLUMNS.table([view], session.times),))

"""`restatectl invocations list`, and the table that the actions show before they ask."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from operator import methodcaller
from typing import Annotated, Any, Final

import typer
from msgspec.structs import asdict

from restate_node.tools.ctl.bounds import bounds
from restate_node.tools.ctl.client.admin_api import call_admin_api
from restate_node.tools.ctl.command import Session, command, part
from restate_node.tools.ctl.commands.invocations.selection import Filter, Row, filtered, query
from restate_node.tools.ctl.output.columns import Column, Columns, Instant
from restate_node.tools.ctl.output.render import Report, notes
from restate_node.types.execution.invocation_filters import (
    FAILURE_CHARACTERS_MAX,
    FAILURE_SQL,
    LIST_PATH,
    SELECTED_MAX,
    STOPPED_SQL,
    ListRequest,
    SelectedRow,
    Selection,
)
from restate_node.types.execution.schedules import unix_ms_of
from restate_node.types.texts.timestamps import moment_text

SHOWN_CHARACTERS_MAX: Final = 80


def _value(column: str) -> Callable[[Row], Any]:
    return methodcaller("get", column)


def _created(row: Row) -> Instant:
    return Instant(unix_ms_of(datetime.fromisoformat(row["created_at"])))


def _named_target(row: Row) -> str:
    """The target, with a job's name, and with the scope and limit key as a rule would name them."""
    name, path = row.get("job_name"), "/".join(filter(None, map(row.get, ("scope", "limit_key"))))
    return row["target"] + (f" ({name})" if name else "") + (f" in {path}" if path else "")


def _first_line(failure: str) -> str:
    line = failure.partition("\n")[0]
    return line if len(line) <= SHOWN_CHARACTERS_MAX else f"{line[: SHOWN_CHARACTERS_MAX - 1]}…"


COLUMNS: Final = Columns[Row](
    Column("ID", "id", _value("id")),
    Column("TARGET", "", _named_target),
    Column("", "target", _value("target")),
    Column("", "job_name", _value("job_name")),
    Column("", "scope", _value("scope")),
    Column("", "limit_key", _value("limit_key")),
    Column("STATUS", "status", _value("state")),
    Column("CREATED", "created_at", _created),
    Column("", "deployment", _value("pinned_deployment_id")),
    Column("", "restarted_from", _value("restarted_from")),
    Column("FAILURE", "failure", _value("failure"), _first_line),
)

app = part()


@command(app, "list", COLUMNS)
@filtered
async def list_invocations(
    session: Session,
    chosen: Filter,
    limit: Annotated[int, typer.Option(**bounds(1), help="Show at most this many.")] = 50,
) -> Report:
    """The invocations that match, the newest first.

    Example:
      restatectl invocations list --service Order --status failed

    JSON:
      {"invocations": [{{columns}}], "has_more"}
    """
    rows = await newest(session, chosen.selection(session.times.now_ms), limit + 1)
    rows, has_more = rows[:limit], len(rows) > limit
    table = COLUMNS.table(rows, session.times) if rows else "No invocation matches."
    more = ["More invocations match: raise --limit, or add a filter."] if has_more else []
    document = {"invocations": COLUMNS.documents(rows), "has_more": has_more}
    return Report(document, (table, *notes(more)))


async def newest(session: Session, selection: Selection, rows_max: int) -> list[Row]:
    """Fetch the newest invocations of the selection, as rows for `COLUMNS`.

    Plain filters need no SQL.
    """
    if not selection.where and rows_max <= SELECTED_MAX:
        route, request = f"POST {LIST_PATH}", ListRequest(selection, rows_max)
        timeout_ms = session.settings.long_request_timeout_ms
        rows = await call_admin_api(session.cluster, route, request, list[SelectedRow], timeout_ms)
        return [_shown(row) for row in rows]
    return await query(
        session,
        f"""select id, target, job_name, scope, limit_key, created_at, pinned_deployment_id,
            restarted_from,
            case when status <> 'completed' then status
                when completion_result = 'success' then 'succeeded'
                when {STOPPED_SQL} then 'stopped' else 'failed' end as state,
            left({FAILURE_SQL}, {FAILURE_CHARACTERS_MAX}) as failure
        from sys_invocation where {selection.condition().sql}
        order by created_at desc, id limit {rows_max}""",
    )


def _shown(row: SelectedRow) -> Row:
    created, state = moment_text(row.created_at), row.state().value
    return asdict(row) | {"created_at": created, "state": state, "failure": row.failure}

"""The arguments that select invocations, and the queries that show them."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import wraps
from typing import Annotated, Any, Concatenate, Final, TypeAlias

from typer import Argument, Option

from restate_node.tools.ctl.client.admin_api import Refused, call_admin_api
from restate_node.tools.ctl.command import Session
from restate_node.tools.ctl.errors import CallFailed, CtlError, parsing
from restate_node.tools.ctl.output.render import Report
from restate_node.types.execution.invocation_filters import TIME_MS_MAX, Selection, Status
from restate_node.types.execution.invocations import parse_id_text
from restate_node.types.texts.time_parsing import parse_moment_ms

Row: TypeAlias = dict[str, Any]

_STATUS_HELP: Final = f"One of {', '.join(Status)}. `stopped` means killed or cancelled."
_BEFORE_HELP: Final = "Created before this time, such as 2026-12-24T18:00:00Z or '7d ago'."


def _option(metavar: str, text: str) -> Any:
    return Option(metavar=metavar, help=text)


@dataclass(frozen=True, slots=True)
class Filter:
    """The arguments that select invocations. An invocation must match all that are given."""

    ids: Annotated[list[str] | None, Argument(metavar="[ID]...", help="Such as inv_1…")] = None
    service: Annotated[str | None, _option("NAME", "Calls of this service.")] = None
    handler: Annotated[str | None, _option("NAME", "Calls of this handler.")] = None
    key: Annotated[str | None, _option("KEY", "Calls of the object or workflow with it.")] = None
    scope: Annotated[str | None, _option("NAME", "Calls in this scope.")] = None
    limit_key: Annotated[str | None, _option("KEY", "With this limit key, or one below it.")] = None
    status: Annotated[Status | None, Option("--status", metavar="NAME", help=_STATUS_HELP)] = None
    failure: Annotated[str | None, _option("TEXT", "What fails now contains this.")] = None
    before: Annotated[str | None, _option("TIME", _BEFORE_HELP)] = None
    deployment: Annotated[str | None, _option("ID", "Pinned to this deployment.")] = None
    where: Annotated[str | None, _option("SQL", "A condition on the table sys_invocation.")] = None

    def selection(self, now_ms: int) -> Selection:
        """The selection that these arguments describe. Raises UsageError."""
        with parsing("invalid invocation id"):
            for text in self.ids or ():
                parse_id_text(text)
        where, before_ms = () if self.where is None else (self.where,), None
        if self.before is not None:
            with parsing("invalid value for --before"):
                before_ms = max(0, min(parse_moment_ms(self.before, now_ms), TIME_MS_MAX))
        names = self.service, self.handler, self.deployment
        facts = self.status, self.failure, where, before_ms
        ids = tuple(self.ids or ())
        return Selection(ids, *names, *facts, self.key, self.scope, self.limit_key)


def filtered(
    body: Callable[Concatenate[Session, Filter, ...], Awaitable[Report]],
) -> Callable[Concatenate[Session, ...], Awaitable[Report]]:
    """Give a command the fields of `Filter` as its arguments, in place of its second parameter.

    A command's own option hides the field of that name: `restart --key` gives a new key.
    """
    first, _, *own = inspect.signature(body, eval_str=True).parameters.values()
    fields = dict(inspect.signature(Filter, eval_str=True).parameters)
    for option in own:
        fields.pop(option.name, None)

    @wraps(body)
    async def with_fields(session: Session, /, *_: object, **values: Any) -> Report:
        chosen = Filter(**{name: values.pop(name) for name in fields})
        return await body(session, chosen, **values)

    with_fields.__signature__ = inspect.Signature([first, *fields.values(), *own])  # type: ignore[attr-defined]
    return with_fields


async def query(
    session: Session, sql: str, what: str = "cannot select the invocations"
) -> list[Row]:
    """The rows of a query over the tables of the admin API. Raises CtlError."""
    timeout_ms = session.settings.long_request_timeout_ms
    try:
        found = await call_admin_api(
            session.cluster, "POST /query", {"query": sql}, dict[str, list[Row]], timeout_ms
        )
    except CallFailed as failed:
        raise CtlError(f"{what}: {failed.reason}") from None
    except Refused as refused:
        raise CtlError(f"{what}: {str(refused).removeprefix('Datafusion error: ')}") from None
    return found["rows"]

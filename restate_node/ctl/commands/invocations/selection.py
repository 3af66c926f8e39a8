"""Selects invocations: turns ids and filter options into SQL, and runs it.

Values become SQL literals here and nowhere else. Only `--where` is SQL itself.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import StrEnum
from functools import wraps
from typing import Annotated, Any, Concatenate, Final, TypeAlias

from typer import Argument, Option

from restate_node.ctl.command import Session
from restate_node.ctl.errors import CallFailed, CtlError, parsing
from restate_node.ctl.output.render import Report
from restate_node.ctl.output.times import iso8601
from restate_node.types.execution.invocations import STOPPED_SQL, parse_id_text
from restate_node.types.moments import parse_moment_ms
from restate_node.types.nodes import Role
from restate_node.wire.pb.cluster_ctrl_pb2 import QueryRequest
from restate_node.wire.pb.methods import InvocationsSvc

Row: TypeAlias = dict[str, Any]

FAILURE: Final = "coalesce(completion_failure, last_failure)"
_SQL_TIME_MS_MAX: Final = 7_258_118_400_000
"""The year 2200. SQL compares times in nanoseconds, which cover only some centuries."""


class Status(StrEnum):
    """A status of `sys_invocation`, or one of the groups that the page has, too."""

    PENDING = "pending"
    SCHEDULED = "scheduled"
    READY = "ready"
    RUNNING = "running"
    BACKING_OFF = "backing-off"
    SUSPENDED = "suspended"
    PAUSED = "paused"
    COMPLETED = "completed"
    UNFINISHED = "unfinished"
    RETRYING = "retrying"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    STOPPED = "stopped"

    @property
    def condition(self) -> str:
        return _GROUPS.get(self) or f"status = {literal(self)}"


_GROUPS: Final = {
    Status.UNFINISHED: "status <> 'completed'",
    Status.RETRYING: "status = 'backing-off'",
    Status.SUCCEEDED: "status = 'completed' and completion_result = 'success'",
    Status.FAILED: f"status = 'completed' and completion_result = 'failure' and not {STOPPED_SQL}",
    Status.STOPPED: f"status = 'completed' and {STOPPED_SQL}",
}
_STATUS_HELP: Final = f"One of {', '.join(Status)}. Stopped means killed or cancelled."
_BEFORE_HELP: Final = "Created before this time, such as 2026-12-24T18:00:00Z or '7d ago'."


def _option(metavar: str, text: str) -> Any:
    return Option(metavar=metavar, help=text)


@dataclass(frozen=True, slots=True)
class Filter:
    """The arguments that select invocations. An invocation must match all that are given."""

    ids: Annotated[list[str] | None, Argument(metavar="[ID]...", help="Such as inv_1…")] = None
    service: Annotated[str | None, _option("NAME", "Calls of this service.")] = None
    handler: Annotated[str | None, _option("NAME", "Calls of this handler.")] = None
    status: Annotated[Status | None, Option("--status", metavar="NAME", help=_STATUS_HELP)] = None
    failure: Annotated[str | None, _option("TEXT", "The last failure contains this.")] = None
    before: Annotated[str | None, _option("TIME", _BEFORE_HELP)] = None
    deployment: Annotated[str | None, _option("ID", "Pinned to this deployment.")] = None
    where: Annotated[str | None, _option("SQL", "A condition on the table sys_invocation.")] = None

    def condition(self, now_ms: int) -> str:
        """The filter as SQL. Raises UsageError."""
        return all_of(self._conditions(now_ms))

    def _conditions(self, now_ms: int) -> Iterator[str]:
        if self.ids:
            with parsing("invalid invocation id"):
                for text in self.ids:
                    parse_id_text(text)
            yield f"id in {literals(self.ids)}"
        for column, value in (
            ("target_service_name", self.service),
            ("target_handler_name", self.handler),
            ("pinned_deployment_id", self.deployment),
        ):
            if value is not None:
                yield f"{column} = {literal(value)}"
        if self.status is not None:
            yield self.status.condition
        if self.failure is not None:
            yield f"strpos({FAILURE}, {literal(self.failure)}) > 0"
        if self.before is not None:
            with parsing("invalid value for --before"):
                before_ms = min(parse_moment_ms(self.before, now_ms), _SQL_TIME_MS_MAX)
            yield f"created_at < {literal(iso8601(before_ms))}"
        if self.where is not None:
            yield f"{self.where}\n"  # The line break ends a comment.


def filtered(
    body: Callable[Concatenate[Session, Filter, ...], Awaitable[Report]],
) -> Callable[Concatenate[Session, ...], Awaitable[Report]]:
    """Give a command the fields of `Filter` as its arguments, in place of its second parameter."""
    fields = inspect.signature(Filter, eval_str=True).parameters
    first, _, *own = inspect.signature(body, eval_str=True).parameters.values()

    @wraps(body)
    async def with_fields(session: Session, /, *_: object, **values: Any) -> Report:
        chosen = Filter(**{name: values.pop(name) for name in fields})
        return await body(session, chosen, **values)

    with_fields.__signature__ = inspect.Signature([first, *fields.values(), *own])  # type: ignore[attr-defined]
    return with_fields


def literal(text: str) -> str:
    """Text as an SQL string."""
    return "'" + text.replace("'", "''") + "'"


def literals(texts: Iterable[str]) -> str:
    """Texts as the list after `in`."""
    return f"({', '.join(map(literal, texts))})"


def all_of(conditions: Iterable[str]) -> str:
    """The condition that all of these hold."""
    return " and ".join(f"({condition})" for condition in conditions) or "true"


async def query(session: Session, sql: str) -> list[Row]:
    """The rows of a query over the tables of the admin API. Raises CtlError."""
    try:
        pieces = await session.cluster.collect_from_any(
            InvocationsSvc.Query,
            QueryRequest(query=sql),
            Role.ADMIN,
            session.settings.long_request_timeout_ms,
        )
    except CallFailed as failed:
        if failed.status == "UNIMPLEMENTED":
            raise CtlError("the nodes of this cluster lack this command: upgrade them") from None
        raise CtlError(f"cannot select the invocations: {failed.reason}") from None
    return json.loads(b"".join(piece.encoded for piece in pieces))["rows"]

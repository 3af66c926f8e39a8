"""`/schedules`: handlers that the cluster calls at certain times."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

import msgspec
import xxhash
from starlette.requests import Request
from starlette.responses import Response

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.roles.admin.registry import SchemaRegistry
from restate_node.roles.admin.rest.authorization import audit
from restate_node.roles.admin.rest.json_bodies import ApiError, converted, json_response, read
from restate_node.roles.admin.rest.routes import AdminRoute, Parameter, paths_of, serves
from restate_node.roles.admin.rest.task_settings import changing_schedule
from restate_node.roles.admin.schedules import ScheduleControl, ScheduleError
from restate_node.types.cluster.access import AccessRole
from restate_node.types.execution.schedule_models import (
    NewSchedule,
    SchedulePage,
    ScheduleRun,
    ScheduleView,
    definition_in,
    fields_in,
)
from restate_node.types.texts.decoding import UNDECODABLE

_FROM = Parameter("from", str, "`next` of the page before")
_ONCE = Parameter("idempotency-key", str, "A repeated request adds no run", "header")
Answer = TypeVar("Answer")


class _Revision(msgspec.Struct):
    """A schedule as the sender has read it, and its new definition."""

    expected: msgspec.Raw
    wanted: msgspec.Raw


class ScheduleRoutes:
    """The handlers of `/schedules`."""

    def __init__(self, control: ScheduleControl, registry: SchemaRegistry) -> None:
        self._control = control
        self._registry = registry

    def paths(self) -> list[AdminRoute]:
        """The public routes, and the one with which the web UI saves its form."""
        path, summary = "/internal/schedules/{schedule}", "Replace a definition if it is unchanged"
        update = AdminRoute(
            "PUT", path, self._update_if_unchanged, summary, role=AccessRole.OPERATE
        )
        return [*paths_of(self), update]

    @serves(
        "POST /schedules",
        {200: ScheduleView, 201: ScheduleView},
        body=NewSchedule,
        role=AccessRole.OPERATE,
    )
    async def create_schedule(self, request: Request) -> Response:
        """Create a schedule."""
        wanted = converted(_fields(await read(request, msgspec.Raw)), NewSchedule)
        audit(request, wanted.name)
        view, is_new = await self._change(wanted.name, lambda: self._control.create(wanted))
        return json_response(201 if is_new else 200, view)

    @serves("GET /schedules", {200: SchedulePage}, _FROM, role=AccessRole.READ)
    async def list_schedules(self, request: Request) -> Response:
        """List schedules, page by page."""
        first = request.query_params.get("from", "")
        return json_response(200, await _answer(self._control.page(first)))

    @serves("GET /schedules/{schedule}", {200: ScheduleView}, role=AccessRole.READ)
    async def get_schedule(self, request: Request) -> Response:
        """Get a schedule."""
        return json_response(200, await _answer(self._control.get(_name(request))))

    @serves(
        "PUT /schedules/{schedule}", {200: ScheduleView}, body=NewSchedule, role=AccessRole.OPERATE
    )
    async def update_schedule(self, request: Request) -> Response:
        """Replace the definition of a schedule."""
        wanted = _definition(request, await read(request, msgspec.Raw))
        view = await self._change(wanted.name, lambda: self._control.update(wanted))
        return json_response(200, view)

    async def _update_if_unchanged(self, request: Request) -> Response:
        change = await read(request, _Revision)
        wanted, expected = (_definition(request, one) for one in (change.wanted, change.expected))
        view = await self._change(wanted.name, lambda: self._control.update(wanted, expected))
        return json_response(200, view)

    @serves("DELETE /schedules/{schedule}", {204: None}, role=AccessRole.OPERATE)
    async def delete_schedule(self, request: Request) -> Response:
        """Delete a schedule."""
        name = _name(request)
        await self._change(name, lambda: self._control.delete(name))
        return Response(status_code=204)

    @serves("POST /schedules/{schedule}/pause", {200: ScheduleView}, role=AccessRole.OPERATE)
    async def pause_schedule(self, request: Request) -> Response:
        """Start no more runs."""
        name = _name(request)
        return json_response(200, await self._change(name, lambda: self._control.pause(name)))

    @serves("POST /schedules/{schedule}/resume", {200: ScheduleView}, role=AccessRole.OPERATE)
    async def resume_schedule(self, request: Request) -> Response:
        """Continue with the next moment."""
        name = _name(request)
        return json_response(200, await self._change(name, lambda: self._control.resume(name)))

    @serves(
        "POST /schedules/{schedule}/run-now", {202: ScheduleRun}, _ONCE, role=AccessRole.OPERATE
    )
    async def run_schedule_now(self, request: Request) -> Response:
        """Add one run."""
        key = request.headers.get("idempotency-key")
        ticket = xxhash.xxh3_64_intdigest(key.encode()) if key else None
        return json_response(202, await _answer(self._control.run_now(_name(request), ticket)))

    async def _change(self, name: str, change: Callable[[], Awaitable[Answer]]) -> Answer:
        async def noted() -> Answer:
            async with changing_schedule(self._registry, self._control, name):
                return await change()

        return await _answer(noted())


def _name(request: Request) -> str:
    return request.path_params["schedule"]


def _fields(document: msgspec.Raw) -> dict[str, object]:
    try:
        return fields_in(document)
    except UNDECODABLE as error:
        status = 422 if isinstance(error, msgspec.ValidationError) else 400
        raise ApiError(status, f"the request body cannot be read: {error}") from None


def _definition(request: Request, document: msgspec.Raw) -> NewSchedule:
    fields = definition_in(_fields(document))
    if fields.setdefault("name", _name(request)) != _name(request):
        raise ApiError(400, "a schedule cannot be renamed: create another one")
    return converted(fields, NewSchedule)


async def _answer(asked: Awaitable[Answer]) -> Answer:
    try:
        return await asked
    except ScheduleError as refused:
        raise ApiError(refused.status.value, str(refused)) from None
    except LeaderTimeout as error:
        raise ApiError(503, f"not confirmed: {error}") from None

"""`/schedules`: handlers that the cluster calls at certain times."""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from typing import TypeVar

import xxhash
from starlette.requests import Request
from starlette.responses import Response

from restate_node.cluster.partition_calls import Unanswered
from restate_node.roles.admin.rest.exchange import RequestRefused, json_response, read
from restate_node.roles.admin.rest.paths import AdminPath, Parameter
from restate_node.roles.admin.schedules import ScheduleControl, ScheduleRefused
from restate_node.types.schedule_documents import (
    NewSchedule,
    SchedulePage,
    ScheduleRun,
    ScheduleView,
)

Answer = TypeVar("Answer")


class ScheduleRoutes:
    """The handlers, one method each."""

    def __init__(self, control: ScheduleControl) -> None:
        self._control = control

    def paths(self) -> Sequence[AdminPath]:
        one, view = "/schedules/{schedule}", {200: ScheduleView}
        first = Parameter("from", str, "`next` of the page before")
        once = Parameter("idempotency-key", str, "A repeated request adds no run", "header")
        return [
            AdminPath(
                "POST",
                "/schedules",
                self.create,
                "Create a schedule",
                name="create_schedule",
                body=NewSchedule,
                answers={**view, 201: ScheduleView},
            ),
            AdminPath(
                "GET",
                "/schedules",
                self.list,
                "List schedules, page by page",
                name="list_schedules",
                parameters=(first,),
                answers={200: SchedulePage},
            ),
            AdminPath("GET", one, self.get, "Get a schedule", name="get_schedule", answers=view),
            AdminPath(
                "DELETE",
                one,
                self.delete,
                "Delete a schedule",
                name="delete_schedule",
                answers={204: None},
            ),
            AdminPath(
                "POST",
                f"{one}/pause",
                self.pause,
                "Start no more runs",
                name="pause_schedule",
                answers=view,
            ),
            AdminPath(
                "POST",
                f"{one}/resume",
                self.resume,
                "Continue with the next moment",
                name="resume_schedule",
                answers=view,
            ),
            AdminPath(
                "POST",
                f"{one}/run-now",
                self.run_now,
                "Add one run",
                name="run_schedule_now",
                parameters=(once,),
                answers={202: ScheduleRun},
            ),
        ]

    async def create(self, request: Request) -> Response:
        view, is_new = await _answer(self._control.create(await read(request, NewSchedule)))
        return json_response(201 if is_new else 200, view)

    async def list(self, request: Request) -> Response:
        first = request.query_params.get("from", "")
        return json_response(200, await _answer(self._control.page(first)))

    async def get(self, request: Request) -> Response:
        return json_response(200, await _answer(self._control.get(_name(request))))

    async def pause(self, request: Request) -> Response:
        return json_response(200, await _answer(self._control.pause(_name(request))))

    async def resume(self, request: Request) -> Response:
        return json_response(200, await _answer(self._control.resume(_name(request))))

    async def delete(self, request: Request) -> Response:
        await _answer(self._control.delete(_name(request)))
        return Response(status_code=204)

    async def run_now(self, request: Request) -> Response:
        key = request.headers.get("idempotency-key")
        ticket = xxhash.xxh3_64_intdigest(key.encode()) if key else None
        return json_response(202, await _answer(self._control.run_now(_name(request), ticket)))


def _name(request: Request) -> str:
    return request.path_params["schedule"]


async def _answer(asked: Awaitable[Answer]) -> Answer:
    try:
        return await asked
    except ScheduleRefused as refused:
        raise RequestRefused(refused.status.value, str(refused)) from None
    except Unanswered as error:
        raise RequestRefused(503, f"not confirmed: {error}") from None

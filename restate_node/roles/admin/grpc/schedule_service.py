"""Schedules for `restatectl` 0.14.0; later ones use `admin_proxy`. The messages carry the JSON of
the admin API.
"""

from __future__ import annotations

from collections.abc import Awaitable
from http import HTTPStatus
from typing import Final

import msgspec

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.roles.admin.schedules import ScheduleControl, ScheduleError
from restate_node.types.execution.schedule_models import NewSchedule, ScheduleView, fields_in
from restate_node.types.messages.grpc_status import GrpcError, StatusCode
from restate_node.types.texts.decoding import UNDECODABLE, with_choices
from restate_node.wire.pb.schedules_pb2 import Document, Named

_CODES: Final = {
    HTTPStatus.BAD_REQUEST: StatusCode.INVALID_ARGUMENT,
    HTTPStatus.NOT_FOUND: StatusCode.NOT_FOUND,
    HTTPStatus.CONFLICT: StatusCode.FAILED_PRECONDITION,
    HTTPStatus.SERVICE_UNAVAILABLE: StatusCode.FAILED_PRECONDITION,
}


class ScheduleService:
    """Serves the calls about schedules, with one method for each. Errors are GrpcErrors."""

    def __init__(self, control: ScheduleControl) -> None:
        self._control = control

    async def create(self, request: Document) -> Document:
        return await _document(self._create(_definition(request.json)))

    async def update(self, request: Document) -> Document:
        expected = _definition(request.expected) if request.expected else None
        return await _document(self._control.update(_definition(request.json), expected))

    async def list(self, request: Named) -> Document:
        return await _document(self._control.page(request.name))

    async def pause(self, request: Named) -> Document:
        return await _document(self._control.pause(request.name))

    async def resume(self, request: Named) -> Document:
        return await _document(self._control.resume(request.name))

    async def delete(self, request: Named) -> Document:
        return await _document(self._control.delete(request.name))

    async def run_now(self, request: Named) -> Document:
        return await _document(self._control.run_now(request.name, request.ticket))

    async def _create(self, new: NewSchedule) -> ScheduleView:
        view, _ = await self._control.create(new)
        return view


def _definition(json: bytes) -> NewSchedule:
    try:
        return msgspec.convert(fields_in(json), NewSchedule)
    except UNDECODABLE as error:
        text = f"invalid schedule: {with_choices(error, NewSchedule)}"
        raise GrpcError(StatusCode.INVALID_ARGUMENT, text) from None


async def _document(asked: Awaitable[object]) -> Document:
    try:
        return Document(json=msgspec.json.encode(await asked))
    except ScheduleError as refused:
        raise GrpcError(_CODES[refused.status], str(refused)) from None
    except LeaderTimeout as error:
        text = f"not confirmed: {error}"
        raise GrpcError(StatusCode.UNAVAILABLE, text) from None

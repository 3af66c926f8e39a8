"""`GET /invocations`: the newest invocations, for programs that do not want to write SQL."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.roles.admin.invocation_list import InvocationList
from restate_node.roles.admin.rest.json_bodies import ApiError, json_response
from restate_node.roles.admin.rest.routes import Parameter, serves
from restate_node.types.cluster.access import AccessRole
from restate_node.types.execution.invocation_filters import SelectedRow, Selection, Status

LISTED_MAX: Final = 10_000
LISTED_DEFAULT: Final = 100
_PARAMETERS: Final = (
    Parameter("service", str, "Only those of this service"),
    Parameter("handler", str, "Only those of a handler with this name"),
    Parameter("key", str, "Only those with this key of an object or a workflow"),
    Parameter("status", Status, "Only those with this status"),
    Parameter("limit", int, f"At most so many. The default is {LISTED_DEFAULT}"),
)


class ListedInvocation(msgspec.Struct, frozen=True):
    """One invocation."""

    id: str
    service: str
    handler: str
    key: str | None
    status: str
    created_at: datetime
    failure: str | None
    """Why it has failed for good, or why its last attempt has failed."""

    @staticmethod
    def of(row: SelectedRow) -> ListedInvocation:
        return ListedInvocation(
            row.id,
            row.target_service_name or "",
            row.target_handler_name or "",
            row.target_service_key,
            row.status,
            datetime.fromtimestamp(row.created_at / 1000, UTC),
            row.failure,
        )


class ListedInvocations(msgspec.Struct, frozen=True):
    """The newest first."""

    invocations: list[ListedInvocation]


class InvocationListRoute:
    """The handler of `GET /invocations`."""

    def __init__(self, invocations: InvocationList) -> None:
        self._invocations = invocations

    @serves("GET /invocations", {200: ListedInvocations}, *_PARAMETERS, role=AccessRole.READ)
    async def list_invocations(self, request: Request) -> Response:
        """List the newest invocations."""
        given = dict(request.query_params)
        limit = given.pop("limit", str(LISTED_DEFAULT))
        if not (limit.isdecimal() and len(limit) < 10 and 0 < int(limit) <= LISTED_MAX):
            raise ApiError(400, f"give a limit from 1 to {LISTED_MAX}")
        if given.get("status", "paused") not in (statuses := tuple(Status)):
            raise ApiError(400, f"the status must be one of {', '.join(statuses)}")
        filters = {one.name: given[one.name] for one in _PARAMETERS if one.name in given}
        wanted = msgspec.convert(filters, Selection)
        try:
            listed = await self._invocations.newest(wanted, int(limit))
        except LeaderTimeout as error:
            raise ApiError(503, f"no leader answered: {error}; try again") from None
        return json_response(200, ListedInvocations([*map(ListedInvocation.of, listed)]))

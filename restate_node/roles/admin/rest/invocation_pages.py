"""`GET /invocations`: the newest invocations, for programs that do not want to write SQL."""

from __future__ import annotations

from typing import Final, get_args

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from restate_node.cluster.partition_calls import Unanswered
from restate_node.roles.admin.invocation_list import (
    InvocationFilter,
    InvocationList,
    ListedInvocation,
    ListedStatus,
)
from restate_node.roles.admin.rest.exchange import RequestRefused, json_response
from restate_node.roles.admin.rest.paths import Parameter, serves
from restate_node.types.cluster.access import AccessRole

LISTED_MAX: Final = 10_000
LISTED_DEFAULT: Final = 100
_PARAMETERS: Final = (
    Parameter("service", str, "Only those of this service"),
    Parameter("handler", str, "Only those of a handler with this name"),
    Parameter("key", str, "Only those with this key of an object or a workflow"),
    Parameter("status", ListedStatus, "Only those with this status"),
    Parameter("limit", int, f"At most so many. The default is {LISTED_DEFAULT}"),
)


class ListedInvocations(msgspec.Struct, frozen=True):
    """The newest first."""

    invocations: list[ListedInvocation]


class InvocationPages:
    """The handler."""

    def __init__(self, invocations: InvocationList) -> None:
        self._invocations = invocations

    @serves("GET /invocations", {200: ListedInvocations}, *_PARAMETERS, role=AccessRole.READ)
    async def list_invocations(self, request: Request) -> Response:
        """List the newest invocations."""
        given = dict(request.query_params)
        limit = given.pop("limit", str(LISTED_DEFAULT))
        if not (limit.isdecimal() and len(limit) < 10 and 0 < int(limit) <= LISTED_MAX):
            raise RequestRefused(400, f"give a limit from 1 to {LISTED_MAX}")
        if given.get("status", "paused") not in (statuses := get_args(ListedStatus)):
            raise RequestRefused(400, f"the status must be one of {', '.join(statuses)}")
        wanted = msgspec.convert(given, InvocationFilter)
        try:
            listed = await self._invocations.newest(wanted, int(limit))
        except Unanswered as error:
            raise RequestRefused(503, f"no leader answered: {error}; try again") from None
        return json_response(200, ListedInvocations(listed))

"""`POST /invocations/{id}/signals/{name}`: resolves or rejects a named signal of an invocation."""

from __future__ import annotations

from typing import Annotated, Any, Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from restate_node.cluster.partition_client import LeaderTimeout, OutcomeUnknown
from restate_node.roles.admin.invocation_control import InvocationControl
from restate_node.roles.admin.rest.invocations import parse_invocation
from restate_node.roles.admin.rest.json_bodies import ApiError, read_bytes
from restate_node.roles.admin.rest.routes import serves
from restate_node.types.cluster.access import AccessRole
from restate_node.types.execution.invocations import Failure, Outcome, Success
from restate_node.types.execution.journal import SignalName
from restate_node.types.execution.large_values import INLINE_BYTES_MAX
from restate_node.types.texts.decoding import UNDECODABLE
from restate_node.wire.journal_codec import signal

FAILURE_TYPE: Final = "application/vnd.restate.error+json"


class _Rejection(msgspec.Struct):
    message: Annotated[str, msgspec.Meta(min_length=1)]
    code: Annotated[int, msgspec.Meta(ge=0, le=0xFFFF)] | None = None
    metadata: dict[str, str] = {}


class SignalRoutes:
    """The handler of signals."""

    def __init__(self, controls: InvocationControl) -> None:
        self._controls = controls

    @serves(
        "POST /invocations/{invocation}/signals/{signal}",
        {202: None},
        role=AccessRole.OPERATE,
        body=Any,
    )
    async def send_invocation_signal(self, request: Request) -> Response:
        """Resolve a signal with the body, or reject it."""
        invocation = parse_invocation(request.path_params["invocation"])
        entry = signal(SignalName(request.path_params["signal"]), await _outcome(request))
        try:
            await self._controls.signal(invocation, entry)
        except LeaderTimeout as error:
            raise ApiError(503, f"not sent: {error}; try again") from None
        except OutcomeUnknown:
            text = "the signal may have been sent: look at the journal before you send it again"
            raise ApiError(500, text) from None
        return Response(status_code=202)


async def _outcome(request: Request) -> Outcome:
    body = await read_bytes(request, INLINE_BYTES_MAX)
    if request.headers.get("content-type", "").partition(";")[0].strip().lower() != FAILURE_TYPE:
        return Success(body)
    try:
        rejection = msgspec.json.decode(body, type=_Rejection)
    except UNDECODABLE as error:
        raise ApiError(400, f"the request body cannot be read: {error}") from None
    metadata = tuple(rejection.metadata.items())
    return Failure(500 if rejection.code is None else rejection.code, rejection.message, metadata)

"""Serves `deployments` and `invocations export` of `restatectl` 0.14.0; others use the relay.

The messages carry the JSON of the admin API. Its modules load starlette, so a node imports them
only when it needs them.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Final, TypeVar

import msgspec

from restate_node.roles.admin.registry import DeploymentChange, SchemaRegistry
from restate_node.roles.admin.replay.checks import ReplayChecker, ReplayCheckError, refusing
from restate_node.roles.admin.replay.deployment_usage import deployment_uses
from restate_node.types.execution.replay_models import (
    CheckDeployment,
    CheckPage,
    MoveInvocations,
)
from restate_node.types.messages.grpc_status import GrpcError, StatusCode
from restate_node.types.texts.decoding import UNDECODABLE
from restate_node.wire.pb.deployments_pb2 import (
    Answer,
    CheckRequest,
    ExportRequest,
    ListRequest,
    MoveRequest,
    PointRequest,
)

Body = TypeVar("Body")
_REFUSED: Final = StatusCode.FAILED_PRECONDITION
"""The status of a refusal, after which `restatectl` asks no other node. A service that hangs would
cost each of them a timeout."""


class DeploymentService:
    """Serves the calls about deployments, with one method for each. Errors are GrpcErrors."""

    def __init__(self, checks: ReplayChecker, registry: SchemaRegistry) -> None:
        self._checks = checks
        self._registry = registry

    async def check(self, request: CheckRequest) -> Answer:
        return await _answer(self._check(_body(request.json, CheckDeployment)))

    async def move(self, request: MoveRequest) -> Answer:
        wanted = _body(request.json, MoveInvocations)
        return await _answer(self._checks.move(request.deployment, wanted))

    async def point(self, request: PointRequest) -> Answer:
        return await _answer(self._point(request))

    async def list(self, _: ListRequest) -> Answer:
        return await _answer(deployment_uses(self._checks))

    async def export(self, request: ExportRequest) -> Answer:
        return await _answer(self._checks.export(request.invocation))

    async def _check(self, wanted: CheckDeployment) -> CheckPage:
        from restate_node.roles.admin.rest.replays import address_of_code

        return await self._checks.check(address_of_code(self._checks, wanted), wanted)

    async def _point(self, request: PointRequest) -> bytes:
        from restate_node.roles.admin.rest import deployments as rest

        known = self._checks.deployment(request.deployment)
        change = DeploymentChange(
            uri=rest.checked_address(rest.RegisterDeployment(request.uri)).uri,
            use_http_11=request.use_http_11 if request.HasField("use_http_11") else None,
        )
        await rest.changing(self._registry.update(known.id, change))
        return b""


def _body(json: bytes, shape: type[Body]) -> Body:
    try:
        return msgspec.json.decode(json, type=shape)
    except UNDECODABLE as error:
        raise GrpcError(_REFUSED, f"invalid request: {error}") from None


async def _answer(asked: Awaitable[bytes | msgspec.Struct]) -> Answer:
    from restate_node.roles.admin.rest.json_bodies import ApiError

    try:
        with refusing():
            result = await asked
    except ReplayCheckError as refused:
        raise GrpcError(_REFUSED, str(refused)) from None
    except ApiError as refused:
        raise GrpcError(_REFUSED, refused.message) from None
    return Answer(json=result if isinstance(result, bytes) else msgspec.json.encode(result))

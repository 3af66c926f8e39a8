"""The routes that check whether other code fits the open invocations, and that move or pause them.

POST /deployments/check                         a page of a check; it stores nothing
POST /deployments/{deployment}/move             a page of a move
POST /deployments/{deployment}/pause-misfits    for code that has changed at its address
GET  /deployments/uses                          what needs each deployment
GET  /invocations/{invocation}/journal          a line of a journal file
GET  /internal/invocations/{invocation}/input   the argument, for the result of a Django task

A check sends the payloads of journals to an address, so it needs the role of a registration.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from http import HTTPStatus
from typing import Any

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from restate_node.protocol.schema_registration import deployment_at, route_of
from restate_node.roles.admin.discovery import (
    DeploymentAddress,
    address_of_deployment,
)
from restate_node.roles.admin.invocation_control import InvocationControl
from restate_node.roles.admin.replay.checks import ReplayChecker, ReplayCheckError, refusing
from restate_node.roles.admin.replay.deployment_usage import deployment_uses
from restate_node.roles.admin.replay.mismatches import pause_misfits
from restate_node.roles.admin.rest.authorization import audit
from restate_node.roles.admin.rest.deployments import RegisterDeployment, checked_address
from restate_node.roles.admin.rest.json_bodies import ApiError, json_response, read
from restate_node.roles.admin.rest.routes import serves
from restate_node.runtime.service_addresses import without_credentials
from restate_node.types.cluster.access import AccessRole
from restate_node.types.execution.jobs import INPUT_ROUTE
from restate_node.types.execution.replay_models import (
    CheckDeployment,
    CheckPage,
    DeploymentUsageList,
    MoveInvocations,
)
from restate_node.types.execution.replays import Journal
from restate_node.types.execution.schema import CONNECTED
from restate_node.wire.service_commands import argument


class PausedMismatches(msgspec.Struct):
    """One line for each kind of mismatch, with the command that helps."""

    lines: list[str]


class InvocationInput(msgspec.Struct):
    """The service that an invocation has called, and its argument."""

    service: str
    input: bytes


class ReplayRoutes:
    """The handlers of the routes for checks, moves and exports."""

    def __init__(self, checks: ReplayChecker, controls: InvocationControl) -> None:
        self._checks = checks
        self._controls = controls

    @serves(
        "POST /deployments/check", {200: CheckPage}, body=CheckDeployment, role=AccessRole.ADMIN
    )
    async def check_deployment(self, request: Request) -> Response:
        """Replay the journals of open invocations against code, without running a step."""
        wanted = await read(request, CheckDeployment)
        code = wanted.uri or wanted.arn or wanted.deployment or ""
        audit(request, without_credentials(code), source=wanted.source)
        with _answering():
            page = await self._checks.check(address_of_code(self._checks, wanted), wanted)
        audit(request, fit=page.fit, misfits=sum(group.count for group in page.misfits))
        return json_response(200, page)

    @serves("GET /deployments/uses", {200: DeploymentUsageList}, role=AccessRole.READ)
    async def list_deployment_uses(self, _: Request) -> Response:
        """List what needs each deployment."""
        with _answering():
            return json_response(200, await deployment_uses(self._checks))

    @serves(
        "POST /deployments/{deployment}/move",
        {200: CheckPage},
        body=MoveInvocations,
        role=AccessRole.OPERATE,
    )
    async def move_invocations(self, request: Request) -> Response:
        """Pin the open invocations of a deployment to another one, if they fit its code."""
        wanted = await read(request, MoveInvocations)
        audit(request, to=wanted.to, accept_unproven=wanted.accept_unproven or None)
        with _answering():
            page = await self._checks.move(request.path_params["deployment"], wanted)
        audit(request, moved=page.fit)
        return json_response(200, page)

    @serves(
        "POST /deployments/{deployment}/pause-misfits",
        {200: PausedMismatches},
        role=AccessRole.OPERATE,
    )
    async def pause_misfits(self, request: Request) -> Response:
        """Pause the open invocations of a deployment that its code no longer fits."""
        deployment = request.path_params["deployment"]
        with _answering():
            lines = await pause_misfits(self._checks, self._controls, deployment)
        return json_response(200, PausedMismatches(lines))

    @serves(
        "GET /invocations/{invocation}/journal",
        {200: dict[str, Any]},
        role=AccessRole.READ,
        is_audited=True,
    )
    async def export_journal(self, request: Request) -> Response:
        """Export the journal of an invocation."""
        with _answering():
            line = await self._checks.export(request.path_params["invocation"])
        return Response(line, media_type="application/json")

    @serves(f"GET {INPUT_ROUTE}", {200: InvocationInput}, role=AccessRole.READ, is_audited=True)
    async def read_input(self, request: Request) -> Response:
        """Read the argument of an invocation."""

        def encode(journal: Journal) -> bytes:
            value, _ = argument(journal.entries[0])
            return msgspec.json.encode(InvocationInput(journal.target.service, value))

        with _answering():
            body = await self._checks.read_journal(request.path_params["invocation"], encode)
        return Response(body, media_type="application/json")


def address_of_code(checks: ReplayChecker, wanted: CheckDeployment) -> DeploymentAddress:
    """The address of the code that a request wants to check.

    A registered address is called with its deployment's settings, unless the request has its own.
    Raises ReplayCheckError.
    """
    if sum(one is not None for one in (wanted.uri, wanted.arn, wanted.deployment)) != 1:
        text = "name the code by one of 'uri', 'arn' and 'deployment'"
        raise ReplayCheckError(HTTPStatus.UNPROCESSABLE_ENTITY, text)
    if wanted.deployment is not None:
        return address_of_deployment(checks.deployment(wanted.deployment))
    if wanted.uri is not None and wanted.uri.startswith(CONNECTED):
        return address_of_deployment(checks.deployment(wanted.uri))
    role, headers, old_http = wanted.assume_role_arn, wanted.additional_headers, wanted.use_http_11
    try:
        address = checked_address(
            RegisterDeployment(wanted.uri, wanted.arn, role, headers, bool(old_http))
        )
    except ApiError as refused:
        raise ReplayCheckError(HTTPStatus(refused.status), refused.message) from None
    route = route_of(address.additional_headers, checks.routing_headers)
    known = deployment_at(checks.schema.value, address.uri, route)
    if known is not None and known.uri == address.uri and (role, headers, old_http) == (None,) * 3:
        return address_of_deployment(known)
    return address


@contextmanager
def _answering() -> Generator[None]:
    try:
        with refusing():
            yield
    except ReplayCheckError as refused:
        raise ApiError(refused.status, str(refused)) from None

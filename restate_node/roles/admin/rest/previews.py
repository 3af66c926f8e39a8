"""Previews: a service translates between JSON and its own format of payloads, such as protobuf.

    POST /internal/services/S/serdes/decode/NAME ─▶ POST /serdes/S/decode/NAME   bytes to JSON
    POST /internal/services/S/serdes/encode/NAME ─▶ POST /serdes/S/encode/NAME   JSON to bytes

NAME is `HANDLER/input` or `HANDLER/output`. A service lists its names in its metadata, each after
`dev.restate.serde.preview.`. As in Restate, every failure of the service is a 500, and `/openapi`
does not describe these paths. They change nothing.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final
from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import Response

from restate_node.roles.admin.rest.json_bodies import BODY_BYTES_MAX, ApiError, read_bytes
from restate_node.roles.admin.rest.routes import AdminRoute
from restate_node.runtime.service_addresses import without_credentials
from restate_node.runtime.services import (
    RequestHead,
    ServiceError,
    ServiceTransport,
    address_of,
    fetch,
)
from restate_node.runtime.watch import Watch
from restate_node.types.cluster.access import AccessRole
from restate_node.types.execution.schema import Deployment, Schema

TIMEOUT_S: Final = 20.0
SHOWN_BYTES_MAX: Final = 512

_JSON: Final = "application/json"
_BYTES: Final = "application/octet-stream"


class PreviewRoutes:
    """The handlers that decode and encode previews of payloads."""

    def __init__(self, schema: Watch[Schema], transport: ServiceTransport) -> None:
        self._schema = schema
        self._transport = transport

    def paths(self) -> list[AdminRoute]:
        """The routes for decoding and encoding previews."""
        return [
            AdminRoute(
                "POST",
                f"/internal/services/{{service}}/serdes/{direction}/{{name:path}}",
                partial(self._translate, direction),
                f"Let a service {direction} a payload",
                role=AccessRole.READ,
            )
            for direction in ("decode", "encode")
        ]

    async def _translate(self, direction: str, request: Request) -> Response:
        service, name = request.path_params["service"], request.path_params["name"]
        deployment = self._deployment(service, request.query_params.get("deployment"))
        # A reader must not reach another path of the SDK, which looks at the end of a path.
        if name.count("/") > 1 or {".", ".."}.intersection(name.split("/")):
            raise ApiError(400, "a payload is named HANDLER/input or HANDLER/output")
        is_decoding = direction == "decode"
        headers = (
            ("content-type", _BYTES if is_decoding else _JSON),
            ("accept", _JSON if is_decoding else "*/*"),
            ("x-restate-serdes-protocol", "v1"),
            *deployment.additional_headers.items(),
        )
        head = RequestHead("POST", quote(f"/serdes/{service}/{direction}/{name}"), headers)
        answer = await self._ask(deployment, head, await read_bytes(request))
        # The service does not choose the type: a browser must not take its answer for a page.
        safe = {"x-content-type-options": "nosniff"}
        return Response(answer, 200, safe, media_type=_JSON if is_decoding else _BYTES)

    def _deployment(self, service: str, wanted: str | None) -> Deployment:
        schema = self._schema.value
        found = schema.latest_deployment(service) if wanted is None else schema.deployment(wanted)
        if found is None and wanted is not None:
            raise ApiError(404, f"The requested deployment '{wanted}' does not exist")
        if found is None or service not in found.services:
            raise ApiError(404, f"The requested service '{service}' does not exist")
        return found

    async def _ask(self, deployment: Deployment, head: RequestHead, body: bytes) -> bytes:
        uri = without_credentials(deployment.uri)
        try:
            async with asyncio.timeout(TIMEOUT_S):
                answer = await fetch(
                    self._transport,
                    address_of(deployment),
                    head,
                    body,
                    body_bytes_max=BODY_BYTES_MAX,
                )
        except ServiceError as error:
            reason = str(error)
        except TimeoutError:
            reason = f"{uri} did not answer within {TIMEOUT_S:.0f} s"
        else:
            if 200 <= answer.head.status < 300:
                return answer.body
            shown = answer.body[:SHOWN_BYTES_MAX].decode(errors="replace")
            reason = f"{uri} answered with status code {answer.head.status}: {shown}"
        raise ApiError(500, f"the service gave no preview: {reason}")

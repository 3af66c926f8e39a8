"""Asks a deployment for its services: `GET /discover`, also of a function on AWS Lambda.

    address, headers ─▶ ServiceTransport ─▶ SDK ─▶ endpoint manifest ─▶ Deployment

The user who registers a deployment chooses its address. The transport decides whether the node may
connect to it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from restate_node.runtime.cooperative import run_steps
from restate_node.runtime.service_addresses import without_credentials
from restate_node.runtime.services import (
    BEFORE_HTTP_2,
    BufferedResponse,
    EndpointAddress,
    FailureCause,
    RequestHead,
    ServiceError,
    ServiceTransport,
    fetch,
)
from restate_node.runtime.services import HttpVersion as TransportVersion
from restate_node.types.execution.function_arns import is_arn
from restate_node.types.execution.schema import Deployment, HttpVersion, ProtocolMode
from restate_node.wire.endpoint_manifest import ACCEPT, BadManifest, parse_manifest_in_steps

MANIFEST_BYTES_MAX: Final = 16 * 1024 * 1024
DISCOVERY_TIMEOUT_S: Final = 20.0
PAUSES_S: Final = (0.1, 0.2, 0.4, 0.6, 0.6)
"""The pauses between attempts: a deployment may be about to start, and asking again costs
nothing."""
PAUSES_OF_FUNCTIONS_S: Final = (*PAUSES_S, 1.0, 2.0, 4.0, 6.0)
"""The pauses between attempts for a Lambda function. AWS prepares a new one first, which takes
longer."""
_PASSING: Final = (
    FailureCause.REFUSED,
    FailureCause.CLOSED,
    FailureCause.RESET,
    FailureCause.GOAWAY,
    FailureCause.LEFT,
    FailureCause.BUSY,
)
"""The causes that are retried: the service does not listen yet, or its former process closed an
open connection."""
_PASSING_STATUSES: Final = (408, 429, 500, 502, 503, 504)
"""Transient statuses of proxies, and of services that are starting."""
SHOWN_BYTES_MAX: Final = 512
"""How much of an answer that is not a manifest appears in the error."""


class DiscoveryFailed(Exception):
    """The deployment cannot be registered like this. `code` is one of Restate's."""

    def __init__(self, code: str, message: str, status: int | None = None) -> None:
        super().__init__(f"[{code}] {message}")
        self.code = code
        self.status = status
        """The HTTP status of the response, if that is the reason."""


@dataclass(frozen=True, slots=True)
class DeploymentAddress:
    """The address of a deployment, and the settings for requests to it."""

    uri: str
    """A URI, or the ARN of a function."""
    use_http_11: bool
    additional_headers: Mapping[str, str]
    assume_role_arn: str | None = None

    @property
    def version(self) -> TransportVersion:
        """The HTTP version to use for the deployment.

        A user must ask for HTTP/1.1 only where ALPN cannot negotiate it.
        """
        is_old = self.use_http_11 or is_arn(self.uri)
        return TransportVersion.HTTP_1_1 if is_old else TransportVersion.NEGOTIATED


def address_of_deployment(known: Deployment) -> DeploymentAddress:
    """The URI, HTTP version, headers and AWS role for requests to a registered deployment."""
    use_http_11 = known.http_version is HttpVersion.HTTP_11 and not known.is_function
    return DeploymentAddress(
        known.uri, use_http_11, known.additional_headers, known.assume_role_arn
    )


async def discover(
    transport: ServiceTransport, address: DeploymentAddress, cluster_name: str | None = None
) -> Deployment:
    """Return the deployment at the address, without id and time. Raises DiscoveryFailed.

    `cluster_name` is for transports that do not send the name of the cluster by themselves.
    """
    headers = (("accept", ACCEPT), *address.additional_headers.items())
    if cluster_name is not None:
        headers += (("x-restate-cluster-name", cluster_name),)
    head = RequestHead("GET", "/discover", headers)
    where = EndpointAddress(address.uri, address.version, address.assume_role_arn)
    answer = await _ask(transport, where, head)
    if not 200 <= answer.head.status < 300:
        uri = without_credentials(address.uri)
        shown = answer.body[:SHOWN_BYTES_MAX].decode(errors="replace")
        text = f"'{uri}' answered with status code {answer.head.status}: {shown}"
        raise DiscoveryFailed("META0003", text, answer.head.status)
    content_type = answer.head.header("content-type")
    try:
        manifest = await run_steps(parse_manifest_in_steps(content_type, answer.body))
    except BadManifest as error:
        raise DiscoveryFailed(
            "META0013", f"received a bad response from the SDK: {error}"
        ) from None
    http_2 = answer.head.http_version is TransportVersion.HTTP_2
    return Deployment(
        id="",
        uri=address.uri,
        # An SDK knows over which HTTP version it was asked. If it offers both directions at once
        # over HTTP/1.1, its user has configured that, because no proxy between us prevents it. A
        # function takes one request and returns one response.
        mode=ProtocolMode.REQUEST_RESPONSE if is_arn(address.uri) else manifest.mode,
        http_version=HttpVersion.HTTP_2 if http_2 else HttpVersion.HTTP_11,
        assume_role_arn=address.assume_role_arn,
        compression=manifest.compression if is_arn(address.uri) else None,
        additional_headers=dict(address.additional_headers),
        protocol_version_min=manifest.protocol_version_min,
        protocol_version_max=manifest.protocol_version_max,
        sdk_version=answer.head.header("x-restate-server"),
        services={service.name: service for service in manifest.services},
    )


async def _ask(
    transport: ServiceTransport, address: EndpointAddress, head: RequestHead
) -> BufferedResponse:
    try:
        async with asyncio.timeout(DISCOVERY_TIMEOUT_S):
            return await _fetch(transport, address, head)
    except ServiceError as error:
        code, hint = "META0003", ""
        if error.cause is FailureCause.PROTOCOL and not is_arn(address.uri):
            code, hint = _other_version(address)
        elif BEFORE_HTTP_2 in error.detail:
            hint = ": if it cannot, register it with use_http_11"
        elif error.cause is FailureCause.TOO_LARGE:
            hint = "; divide the services among several deployments"
        raise DiscoveryFailed(code, f"error when calling {error}{hint}") from None
    except TimeoutError:
        uri = without_credentials(address.uri)
        text = f"'{uri}' did not answer within {DISCOVERY_TIMEOUT_S:.0f} s"
        raise DiscoveryFailed("META0003", text) from None


def _other_version(address: EndpointAddress) -> tuple[str, str]:
    """The error code and hint for a service that does not speak the requested HTTP version."""
    may_be = "; server possibly supports only"
    if address.http_version is not TransportVersion.HTTP_1_1:
        return "META0014", f"{may_be} HTTP1.1, consider discovery with --use-http1.1 (use_http_11)"
    return "META0003", f"{may_be} HTTP/2, consider discovery without --use-http1.1"


async def _fetch(
    transport: ServiceTransport, address: EndpointAddress, head: RequestHead
) -> BufferedResponse:
    """Ask a deployment for its manifest. Raises ServiceError."""
    for pause_s in PAUSES_OF_FUNCTIONS_S if is_arn(address.uri) else PAUSES_S:
        try:
            answer = await fetch(transport, address, head, body_bytes_max=MANIFEST_BYTES_MAX)
        except ServiceError as error:
            if error.cause not in _PASSING:
                raise
        else:
            if answer.head.status not in _PASSING_STATUSES:
                return answer
        await asyncio.sleep(pause_s)
    return await fetch(transport, address, head, body_bytes_max=MANIFEST_BYTES_MAX)

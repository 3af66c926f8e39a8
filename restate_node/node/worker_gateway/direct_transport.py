"""Reaches workers that are not in the pool: to discover their services, or to check their code."""

from __future__ import annotations

from http import HTTPStatus
from typing import Final

from restate_node.node.worker_gateway.session import AdmissionError
from restate_node.roles.admin.discovery import DeploymentAddress, DiscoveryFailed, discover
from restate_node.runtime.services import EndpointAddress, Exchange, RequestHead
from restate_node.types.execution.schema import Deployment
from restate_node.types.workers.link import REFUSED
from restate_node.worker_pool.worker import WorkerConnection

UNSIGNED: Final = (
    "it answers 401: remove identity_keys= and authentication middleware, since only the node can "
    "call a connected process, or give the node the matching key as "
    "worker.invoker.request-identity-private-key-pem-file"
)


class DirectTransport:
    """A `ServiceTransport` to one connection."""

    def __init__(self, connection: WorkerConnection) -> None:
        self._connection = connection

    async def open(self, address: EndpointAddress, head: RequestHead) -> Exchange:
        """Open an exchange on the connection. See `ServiceTransport.open`."""
        return self._connection.open(address, head)

    async def close(self) -> None:
        """Do nothing, because the connection has another owner."""


async def discover_worker(connection: WorkerConnection, uri: str) -> Deployment:
    """The services of a worker, as a deployment at this address. Raises AdmissionError."""
    address = DeploymentAddress(uri, use_http_11=False, additional_headers={})
    try:
        return await discover(DirectTransport(connection), address)
    except DiscoveryFailed as error:
        reason = UNSIGNED if error.status == HTTPStatus.UNAUTHORIZED else error
        raise AdmissionError(REFUSED, f"the application cannot be registered: {reason}") from None

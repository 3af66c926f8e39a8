"""The parts of a cluster in real time: services over HTTP, and ports on the loopback address.

This module is imported only when needed: virtual time does not use it, and HTTP servers are slow to
import.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from restate_node.node.hosted_roles.http_ingress import HttpIngressRole
from restate_node.node.node import Node
from restate_node.node.serving.lazy_admin_api import lazy_admin_api
from restate_node.node.serving.listeners import Listener
from restate_node.roles.admin.sql.query_process import QUERY_PROGRAM, QUERY_VARIABLES
from restate_node.runtime.ports import Clock
from restate_node.runtime.processes import Coprocess
from restate_node.runtime.real.clock import RealClock
from restate_node.runtime.real.processes import RealCoprocess
from restate_node.runtime.real.services.transport import open_services, request_signer
from restate_node.runtime.real.sockets.listen_address import ListenAddress
from restate_node.runtime.services import EndpointAddress, Exchange, RequestHead, ServiceTransport
from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.services import SimServices
from restate_node.testing.cluster_handle import NodeUrls
from restate_node.types.options.node import NodeOptions

LOOPBACK: Final = "127.0.0.1"


async def open_ports(node: Node) -> NodeUrls:
    """Open the ingress and the admin port of a ready node. They close together with the node."""
    assert node.parts.admin is not None, "each node of a test has all roles"
    listener = Listener(ListenAddress(LOOPBACK, 0))
    admin = node.parts.admin.open_port(listener, lazy_admin_api(node))
    ingress = HttpIngressRole(node, listener)
    await ingress.start()
    await admin.started.wait()
    return NodeUrls(f"http://{ingress.server.bound}", f"http://{admin.bound}")


@dataclass(frozen=True, slots=True)
class RealEnvironment:
    """The clock and the services of a cluster in real time.

    Services may run outside of the test.
    """

    in_memory: SimServices
    options: NodeOptions
    time: RealClock = field(default_factory=RealClock)

    def clock(self, host: str) -> Clock:
        del host
        return self.time

    def services(self, incarnation: Incarnation) -> ServiceTransport:
        real = open_services(self.options, request_signer(self.options, self.time))
        return MixedTransport(self.in_memory, self.in_memory.mount(incarnation), real)

    def query_program(self) -> Callable[[], Coprocess]:
        return partial(RealCoprocess, QUERY_PROGRAM, QUERY_VARIABLES)


class MixedTransport:
    """Uses in-memory services where they exist, otherwise sockets."""

    def __init__(
        self, services: SimServices, in_memory: ServiceTransport, real: ServiceTransport
    ) -> None:
        self._services = services
        self._in_memory = in_memory
        self._real = real

    async def open(self, address: EndpointAddress, head: RequestHead) -> Exchange:
        """Open an exchange in memory if the test has registered the address, and otherwise over the
        network.
        """
        if self._services.is_known(address.uri):
            return await self._in_memory.open(address, head)
        return await self._real.open(address, head)

    async def close(self) -> None:
        await self._in_memory.close()
        await self._real.close()

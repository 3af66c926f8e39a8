"""The parts of a cluster in real time: services over HTTP, and ports on the loopback address.

This module is imported only when needed: virtual time does not use it, and HTTP servers are slow to
import.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from restate_node.node.node import Node
from restate_node.node.serving.http_ports import admin_server, main_ingress_server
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
from restate_node.runtime.task_center import TaskKind
from restate_node.testing.cluster_handle import NodeUrls
from restate_node.types.options.node import NodeOptions

LOOPBACK: Final = "127.0.0.1"


async def open_ports(node: Node) -> NodeUrls:
    """Open the ingress and the admin port of a ready node. They close together with the node."""
    admin = admin_server(node, ListenAddress(LOOPBACK, 0))
    ingress = main_ingress_server(node, ListenAddress(LOOPBACK, 0))
    node.tasks.spawn(TaskKind.INGRESS, "admin port", admin.run())
    node.tasks.spawn(TaskKind.INGRESS, "ingress port", ingress.run())
    await asyncio.gather(admin.started.wait(), ingress.started.wait())
    return NodeUrls(f"http://{ingress.bound}", f"http://{admin.bound}")


@dataclass(frozen=True, slots=True)
class RealEnvironment:
    """The clock and services in real time. Services may be real ones."""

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
        """See `ServiceTransport.open`."""
        if self._services.is_known(address.uri):
            return await self._in_memory.open(address, head)
        return await self._real.open(address, head)

    async def close(self) -> None:
        await self._in_memory.close()
        await self._real.close()

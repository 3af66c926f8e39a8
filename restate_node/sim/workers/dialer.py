"""Both ends of the workers' port on the simulated network. They replace the code with sockets:
`node.serving.workers_port` and `client.connection.cluster_dialer`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

from restate_node.client.connection.cluster_dialer import JOIN_S_MAX, ClusterDialer
from restate_node.client.connection.cluster_sockets import CONNECT_S_MAX
from restate_node.client.connection.dialer import DialerCallbacks, accepted, encoded
from restate_node.client.connection.happy_eyeballs import Dials, first_link
from restate_node.client.errors import TransientConnectError
from restate_node.node.node import Node
from restate_node.node.worker_gateway.link_handler import LinkHandler
from restate_node.node.worker_gateway.port import WorkersPort
from restate_node.runtime.link.connection import PING_FRAME, LinkConnection
from restate_node.runtime.link.requests import ask
from restate_node.runtime.link.stream import StreamBroken
from restate_node.runtime.ports import Unreachable
from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.network import SimNetwork
from restate_node.runtime.simulated.pipes import SimPipe, accept_links, dial
from restate_node.runtime.task_center import TaskKind
from restate_node.types.workers.link import JOIN, PING_S, REDIAL_S, JoinRequest
from restate_node.version import __version__

WORKERS_ADDRESS: Final = "192.0.2.1"
"""The source address that a node sees for all workers."""


def open_port(node: Node, life: Incarnation, network: SimNetwork) -> WorkersPort:
    """Open the workers' port on the simulated network. Call it in the process of a ready node."""
    port = WorkersPort(node)
    node.tasks.spawn(TaskKind.INGRESS, "workers", port.run())
    transport = network.transport(life, _address(life.host))
    accept_links(transport, lambda: LinkHandler(port, WORKERS_ADDRESS).link)
    return port


class SimDialer:
    """A `Dialer` that joins the first of its nodes that admits it."""

    connect_timeout_s = reconnect_timeout_s = ClusterDialer.reconnect_timeout_s
    pause_s = 0.1
    takes_attempts_back = True

    def __init__(
        self,
        network: SimNetwork,
        life: Incarnation,
        nodes: Sequence[str],
        application: str,
        token: str | None = None,
    ) -> None:
        self._transport = network.transport(life, _address(life.host))
        self._nodes = nodes
        self._joining = encoded(JoinRequest(__version__, application, life.host))
        self._headers = [] if token is None else [("authorization", f"Bearer {token}")]
        self.pipes: dict[LinkConnection, SimPipe] = {}
        """The simulated connection of each open link."""

    async def join(self, owner: DialerCallbacks) -> tuple[LinkConnection, int]:
        """Implements `Dialer.join`."""
        problems: list[Exception] = []
        if (link := await first_link(self._dials(owner), problems)) is not None:
            return link, 0
        refusals = (
            problem for problem in problems if not isinstance(problem, TransientConnectError)
        )
        raise next(refusals, TransientConnectError("no node admits this process"))

    async def watch(self, link: LinkConnection) -> None:
        """Implements `Dialer.watch`."""
        while link.is_open and link.count_silence() * PING_S < REDIAL_S:
            self.pipes[link].write(PING_FRAME)
            await asyncio.sleep(PING_S)
        link.close()

    def report_loss(self, reason: str | None) -> None:
        """Do nothing: the trace of the network already shows the lost link."""

    def report_return(self) -> None:
        """Do nothing: the trace of the network already shows the new link."""

    async def _dials(self, owner: DialerCallbacks) -> Dials:
        for node in self._nodes:
            yield partial(self._dial, node, owner)

    async def _dial(self, node: str, owner: DialerCallbacks) -> LinkConnection:
        try:
            return await self._join_at(node, owner.new_link())
        except (Unreachable, TimeoutError, StreamBroken):
            raise TransientConnectError(f"{node} does not answer") from None

    async def _join_at(self, node: str, link: LinkConnection) -> LinkConnection:
        async with asyncio.timeout(CONNECT_S_MAX):
            self.pipes[link] = await dial(self._transport, _address(node), link)
        link.at_close.append(lambda: self.pipes.pop(link))
        try:
            async with asyncio.timeout(JOIN_S_MAX):
                accepted(await ask(link, "POST", JOIN, self._headers, self._joining))
        except BaseException:
            link.close()
            raise
        return link


def _address(host: str) -> str:
    return f"http://{host}:9072/"

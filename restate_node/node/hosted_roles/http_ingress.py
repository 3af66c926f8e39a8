"""The role `http-ingress`: the HTTP server at which clients call services.

It starts last, when the node is ready: before that, it could only reject requests. The first member
of a host owns the port, and passes some of its connections to the further members.
"""

from __future__ import annotations

import asyncio
from functools import partial

from restate_node.node.context import NodeContext
from restate_node.node.draining import release_callers
from restate_node.node.hosted_roles.role import HostedRole
from restate_node.node.serving.ingress_api import ingress_api
from restate_node.node.serving.listeners import Listener
from restate_node.node.shutdown_deadlines import ShutdownDeadlines
from restate_node.roles.http_ingress.application import Ingress
from restate_node.roles.http_ingress.responses import error_answer
from restate_node.runtime.meters import Readings
from restate_node.runtime.real.host.open_files import open_files_max
from restate_node.runtime.real.http.server import (
    HttpServer,
    HttpServerOptions,
    PortSharing,
    ShutdownHooks,
    options_within,
)
from restate_node.runtime.real.processes import RealProcesses
from restate_node.runtime.task_center import TaskKind
from restate_node.types.monitoring import metrics


class HttpIngressRole(HostedRole):
    """Owns the ingress server of a node."""

    def __init__(
        self,
        node: NodeContext,
        listener: Listener,
        members: RealProcesses | PortSharing | None = None,
    ) -> None:
        """Build the ingress server.

        On a host with several members, `members` depends on the caller. The first member passes the
        processes of the further members. A further member passes its share of the first member's
        port.
        """
        super().__init__(node)
        self._supervisor = node.members
        self._owns_port = not isinstance(members, PortSharing)
        self._serving: asyncio.Task[None] | None = None
        if isinstance(members, RealProcesses):
            members = PortSharing(members.requests, partial(self._pass_on, members))
        self._ingress = ingress = ingress_api(node)
        self._release_callers = partial(release_callers, node, ingress)
        hooks = ShutdownHooks(self._on_closed, ingress.stop_waiting, node.outlast_steps)
        self.server = _build_server(node, ingress, listener, hooks, members)
        node.awaited_calls = ingress.awaited_calls
        node.open_requests.append(self.server.count_busy)

    async def start(self) -> None:
        node, server = self._node, self.server
        node.live.follow(
            lambda new: server.limit_requests(new.ingress.concurrent_api_requests_limit)
        )
        node.ports.meters.readers.append(self._read_metrics)
        self._serving = node.tasks.spawn(TaskKind.INGRESS, "ingress port", server.run())
        await server.started.wait()

    async def drain(self) -> None:
        """Take no more requests, and wait for the open ones, before the node itself stops."""
        if self._serving is not None:
            self._serving.cancel()
            await asyncio.wait([self._serving])

    def _on_closed(self) -> None:
        self._ingress.begin_stop()
        self._node.tasks.spawn(TaskKind.ADMIN, "callers at the stop", self._release_callers())

    def _pass_on(self, further: RealProcesses, descriptor: int, head: bytes) -> bool:
        """Give a connection to a further member. Returns False if this member should serve it."""
        if self._supervisor is None or self._node.tasks.is_stopping:
            return False
        number = self._supervisor.choose(self.server.connection_count if head else None)
        return number is not None and further.channels[number - 1].pass_client(descriptor, head)

    def _read_metrics(self) -> Readings:
        traffic = self.server.traffic()
        yield metrics.INGRESS_CONNECTIONS_OPENED, traffic.connections_opened
        yield metrics.INGRESS_CONNECTIONS_CLOSED, traffic.connections_closed
        yield (metrics.INGRESS_REQUESTS, "rate-limited"), traffic.requests_refused
        if self._owns_port:
            members = self._supervisor
            yield metrics.INGRESS_PROCESSES, 0 if members is None else len(members.loads())


def _build_server(
    node: NodeContext,
    ingress: Ingress,
    listener: Listener,
    hooks: ShutdownHooks,
    sharing: PortSharing | None,
) -> HttpServer:
    options = node.live.options.ingress
    limits = HttpServerOptions(
        requests_max=options.concurrent_api_requests_limit,
        http2_streams_max=options.http2_max_concurrent_streams,
        keep_alive_ms=options.keep_alive_timeout_ms,
        ping_interval_ms=options.ping_interval_ms,
        ping_timeout_ms=options.ping_timeout_ms,
        drain_s=ShutdownDeadlines.of(node.live.options).requests_s,
        memory=node.memory,
    )
    return HttpServer(
        "ingress",
        ingress,
        error_answer,
        listener.address,
        listener.socket_path,
        options_within(open_files_max(), limits),
        notices=hooks,
        tls=listener.tls,
        sharing=sharing,
    )

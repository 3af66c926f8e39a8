"""The role `admin`: the cluster controller, the services for operators, and the admin port."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from restate_node.cluster.formation import ClusterFormation
from restate_node.fabric.router import Reply
from restate_node.node.cluster_access import ClusterAccess, LogClient
from restate_node.node.core import NodeCore
from restate_node.node.hosted_roles.role import HostedRole
from restate_node.node.serving.listeners import Listener
from restate_node.node.shutdown_deadlines import ShutdownDeadlines
from restate_node.roles.admin.controller.cluster_state import ClusterStateCollector
from restate_node.roles.admin.controller.driver import Controller
from restate_node.roles.admin.controller.snapshot_requests import SnapshotRequests
from restate_node.roles.admin.grpc.cluster_ctrl import ClusterCtrl
from restate_node.roles.admin.grpc.retirement_service import RetirementService
from restate_node.roles.admin.sql.cluster_catalog import ClusterContext
from restate_node.roles.admin.sql.engines import cluster_engine
from restate_node.roles.admin.sql.query_service import QueryService
from restate_node.runtime.asgi import AsgiApplication, Headers
from restate_node.runtime.real.host.open_files import open_files_max
from restate_node.runtime.real.http.server import (
    HttpServer,
    HttpServerOptions,
    ShutdownHooks,
    options_within,
)
from restate_node.runtime.task_center import TaskKind
from restate_node.types.messages.fabric import Peer
from restate_node.types.messages.processors import ControlAccepted, NodeStopping

OPEN_FILES_DIVISOR: Final = 4
"""Divides the admin port's share of the open files, since that port has few clients."""
SILENT_CONNECTIONS_MIN: Final = 512
"""Restate's CLI opens a connection for each of the 500 invocations of a command, all at once."""


def admin_limits(files_max: int, limits: HttpServerOptions) -> HttpServerOptions:
    """Lower the limits of the admin port to fit a process that may open this many files."""
    share = options_within(files_max // OPEN_FILES_DIVISOR, limits)
    burst = min(SILENT_CONNECTIONS_MIN, options_within(files_max, limits).silent_connections_max)
    return replace(share, silent_connections_max=max(share.silent_connections_max, burst))


class AdminRole(HostedRole):
    """Owns the controller of a node, and the services behind `restatectl` and the admin API."""

    controller: Controller
    cluster_ctrl: ClusterCtrl
    sources: ClusterContext
    query_service: QueryService
    retirements: RetirementService

    def __init__(
        self, node: NodeCore, cluster: ClusterAccess, log: LogClient, formation: ClusterFormation
    ) -> None:
        super().__init__(node)
        self._cluster = cluster
        self._log = log
        self._formation = formation

    async def start(self) -> None:
        node, membership, bifrost = self._node, self._cluster.membership, self._log.bifrost
        interval_ms = node.options.admin.heartbeat_interval_ms
        collector = ClusterStateCollector(
            node.cache, membership, node.fabric, membership.clock, interval_ms
        )
        hosts = max(len(set(node.options.metadata_client.addresses)), self._formation.nodes_known)
        self.controller = controller = Controller(
            self._cluster.me,
            node.cache,
            membership,
            collector,
            node.client.patient(),
            node.fabric,
            membership.clock,
            enabled=not node.options.admin.disable_cluster_controller,
            nodes_expected=hosts * (node.options.members or 1),
            options=node.live.part(lambda options: options.worker),
        )
        self.cluster_ctrl = ClusterCtrl(
            node.cache,
            collector,
            controller,
            bifrost,
            node.client,
            membership.clock,
            SnapshotRequests(collector, node.fabric),
            membership.states,
        )
        self.sources = ClusterContext(node.cache, membership, collector, node.client, node.fabric)
        self.query_service = QueryService(cluster_engine(self.sources, node.queries))
        if node.queries.processes is not None:
            node.tasks.spawn(TaskKind.BACKGROUND, "query processes", node.queries.processes.run())

        def poll_now(_: Peer, __: NodeStopping, reply: Reply) -> None:
            collector.hurry()
            reply(ControlAccepted())

        node.fabric.router.on(NodeStopping, poll_now)
        collector.start(node.tasks)
        controller.start(node.tasks)
        self.retirements = RetirementService(
            node.cache, node.client, bifrost, node.fabric, membership
        )

    def open_port(self, listener: Listener, application: AsgiApplication) -> HttpServer:
        """Spawn the server of the admin API, on a node that is ready."""
        node, admin = self._node, self._node.live.options.admin
        limits = HttpServerOptions(
            requests_max=admin.concurrent_api_requests_limit,
            keep_alive_ms=admin.keep_alive_timeout_ms,
            drain_s=ShutdownDeadlines.of(node.options).requests_s,
            memory=node.memory,
        )
        options = admin_limits(open_files_max(), limits)
        address, socket_path, tls = listener
        hooks = ShutdownHooks(may_close=node.outlast_steps)
        server = HttpServer(
            "admin API", application, _admin_error, address, socket_path, options, hooks, tls
        )
        node.open_requests.append(server.count_busy)
        node.live.follow(lambda new: server.limit_requests(new.admin.concurrent_api_requests_limit))
        node.tasks.spawn(TaskKind.INGRESS, "admin port", server.run())
        return server


def _admin_error(status: int, message: str) -> tuple[Headers, bytes]:
    from restate_node.roles.admin.rest.json_bodies import error_answer

    return error_answer(status, message)

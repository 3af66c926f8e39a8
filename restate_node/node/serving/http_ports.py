"""The two ports on which a node accepts HTTP clients."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final

from restate_node.node.node import Node
from restate_node.node.serving.ingress_api import ingress_server
from restate_node.node.shutdown_deadlines import ShutdownDeadlines
from restate_node.runtime.asgi import AsgiApplication, Headers
from restate_node.runtime.meters import Readings
from restate_node.runtime.real.host.open_files import open_files_max
from restate_node.runtime.real.http.server import (
    HttpServer,
    HttpServerOptions,
    PortSharing,
    options_within,
)
from restate_node.runtime.real.lazy import LazyApplication
from restate_node.runtime.real.processes import RealProcesses
from restate_node.runtime.real.sockets.listen_address import ListenAddress
from restate_node.runtime.real.sockets.tls import ServerTls
from restate_node.types.monitoring import metrics

ADMIN_MODULE: Final = "restate_node.node.serving.admin_api"
ADMIN_PART: Final = 4
"""This port has few clients, so its part of the open files is that much smaller."""


def main_ingress_server(
    node: Node,
    address: ListenAddress | None,
    socket_path: Path | None = None,
    tls: ServerTls | None = None,
    further: RealProcesses | None = None,
) -> HttpServer:
    """The port of the ingress, for a node that is ready. It shares its connections with the
    processes of the `further` members.
    """

    def pass_on(descriptor: int, head: bytes) -> bool:
        if further is None or node.members is None or node.tasks.is_stopping:
            return False
        number = node.members.choose(server.connection_count if head else None)
        return number is not None and further.channels[number - 1].pass_client(descriptor, head)

    def count_members() -> Readings:
        yield metrics.INGRESS_PROCESSES, 0 if node.members is None else len(node.members.loads())

    sharing = None if further is None else PortSharing(further.requests, pass_on)
    server: HttpServer = ingress_server(node, address, socket_path, tls, sharing)
    node.ports.meters.readers.append(count_members)
    return server


def admin_server(
    node: Node,
    address: ListenAddress | None,
    socket_path: Path | None = None,
    tls: ServerTls | None = None,
) -> HttpServer:
    """The port of the admin API, for a node that is ready."""
    admin = node.live.options.admin
    limits = HttpServerOptions(
        requests_max=admin.concurrent_api_requests_limit,
        keep_alive_ms=admin.keep_alive_timeout_ms,
        drain_s=ShutdownDeadlines.of(node.options).requests_s,
        memory=node.memory,
    )
    options = options_within(open_files_max() // ADMIN_PART, limits)
    application = LazyApplication(ADMIN_MODULE, partial(_admin_application, node))
    server = HttpServer(
        "admin API", application, _admin_error, address, socket_path, options, tls=tls
    )
    node.live.follow(lambda new: server.limit_requests(new.admin.concurrent_api_requests_limit))
    return server


def _admin_application(node: Node) -> AsgiApplication:
    from restate_node.node.serving.admin_api import admin_api_with_page

    return admin_api_with_page(node)


def _admin_error(status: int, message: str) -> tuple[Headers, bytes]:
    from restate_node.roles.admin.rest.json_bodies import error_answer

    return error_answer(status, message)

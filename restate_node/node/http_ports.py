"""The two ports for HTTP clients, and how each of them words its errors."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from restate_node.node.edges import admin_api_with_page, ingress_api
from restate_node.node.node import Node
from restate_node.roles.admin.rest.exchange import error_answer as admin_error
from restate_node.roles.http_ingress.answers import error_answer as ingress_error
from restate_node.runtime.meters import Readings
from restate_node.runtime.real.front_address import ListenAddress
from restate_node.runtime.real.http_server import HttpServer, HttpServerOptions, options_within
from restate_node.runtime.real.open_files import open_files_max
from restate_node.runtime.real.tls import TlsPort
from restate_node.types import metrics

ADMIN_PART: Final = 4
"""This port has few clients, so its part of the open files is that much smaller."""


def ingress_server(
    node: Node,
    address: ListenAddress,
    socket_path: Path | None = None,
    tls: TlsPort | None = None,
) -> HttpServer:
    """The port of the ingress, for a node that is ready."""
    ingress, options = ingress_api(node), node.options.ingress
    server = HttpServer(
        "ingress",
        ingress,
        ingress_error,
        address,
        socket_path,
        options_within(
            open_files_max(),
            HttpServerOptions(
                requests_max=options.concurrent_api_requests_limit,
                http2_streams_max=options.http2_max_concurrent_streams,
                keep_alive_ms=options.keep_alive_timeout_ms,
                ping_interval_ms=options.ping_interval_ms,
                ping_timeout_ms=options.ping_timeout_ms,
            ),
        ),
        on_drained=ingress.stop_waiting,
        tls=tls,
    )
    node.ports.meters.readers.append(lambda: _read_ingress(server))
    return server


def _read_ingress(server: HttpServer) -> Readings:
    traffic = server.traffic()
    yield metrics.INGRESS_CONNECTIONS_OPENED, traffic.connections_opened
    yield metrics.INGRESS_CONNECTIONS_CLOSED, traffic.connections_closed
    yield (metrics.INGRESS_REQUESTS, "rate-limited"), traffic.requests_refused


def admin_server(
    node: Node,
    address: ListenAddress,
    socket_path: Path | None = None,
    tls: TlsPort | None = None,
) -> HttpServer:
    """The port of the admin API, for a node that is ready."""
    admin = node.options.admin
    limits = HttpServerOptions(
        requests_max=admin.concurrent_api_requests_limit,
        keep_alive_ms=admin.keep_alive_timeout_ms,
    )
    options = options_within(open_files_max() // ADMIN_PART, limits)
    return HttpServer(
        "admin API", admin_api_with_page(node), admin_error, address, socket_path, options, tls=tls
    )

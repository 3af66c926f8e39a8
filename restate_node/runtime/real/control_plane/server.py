"""The control plane of a node: all gRPC services, `/health` and `/metrics`.

restatectl unix:… ───────────▶ fabric.sock ─▶ hypercorn ─▶ Application
restatectl http://node:5122 ─▶ Front ────────────▲  (HTTP/2 cleartext, HTTP/1.1)
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from restate_node.runtime.real.control_plane.application import Application, IsAdmitted
from restate_node.runtime.real.control_plane.handlers import AnyHandler, PageHandler
from restate_node.runtime.real.hypercorn_connection import Patience
from restate_node.runtime.real.hypercorn_connections import HypercornOptions
from restate_node.runtime.real.unix_http_server import UnixHttpServer


@dataclass(frozen=True, slots=True)
class ControlPlaneOptions:
    """Limits of the control plane."""

    connections_max: int = 512
    concurrent_calls_max: int = 100
    """Per connection."""
    message_bytes_max: int = 32 * 1024 * 1024
    """The size limit of a request, before and after decompression."""
    body_timeout_ms: int = 30_000
    """For a request's body to arrive."""
    idle_timeout_ms: int = 120_000
    """Before a connection without a call is closed; clients connect again by themselves."""
    first_call_timeout_ms: int = 30_000
    """The timeout for a connection that has never made a call."""
    stop_grace_ms: int = 700
    """For calls in flight when the server stops."""

    def validate(self) -> None:
        if self.message_bytes_max < 1:
            raise ValueError("message_bytes_max must be at least 1")
        self.of_server().validate()

    def of_server(self) -> HypercornOptions:
        """The limits of connections."""
        return HypercornOptions(
            connections_max=self.connections_max,
            concurrent_calls_max=self.concurrent_calls_max,
            patience=Patience(self.idle_timeout_ms / 1000, self.first_call_timeout_ms / 1000),
            stop_grace_ms=self.stop_grace_ms,
        )


class ControlPlane(UnixHttpServer):
    """Serves handlers and pages on a unix socket, and on connections from the node's port."""

    def __init__(
        self,
        handlers: Sequence[AnyHandler],
        pages: Mapping[str, PageHandler],
        socket_path: Path | None,
        options: ControlPlaneOptions | None = None,
        is_admitted: IsAdmitted | None = None,
    ) -> None:
        """Without a `socket_path`, it serves only connections that are handed over. Without
        `is_admitted`, all callers are accepted.
        """
        options = options or ControlPlaneOptions()
        options.validate()
        application = Application(
            handlers,
            pages,
            message_bytes_max=options.message_bytes_max,
            body_timeout_ms=options.body_timeout_ms,
            is_admitted=is_admitted,
        )
        super().__init__("control plane", application, socket_path, options.of_server())

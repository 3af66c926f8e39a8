"""Where a node listens, by its roles and its `listen-mode`."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from restate_node.node.config.resolution import socket_address
from restate_node.runtime.asgi import AsgiApplication
from restate_node.runtime.real.processes import RealProcesses
from restate_node.runtime.real.sockets.listen_address import ListenAddress
from restate_node.runtime.real.sockets.tls import ServerTls
from restate_node.runtime.real.sockets.unix_socket import SOCKET_PATH_BYTES_MAX
from restate_node.types.options.choices import ListenMode
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.ports import SOCKET_SCHEME


class Listener(NamedTuple):
    """Where an HTTP server accepts connections: at a TCP address, a unix socket, or both."""

    address: ListenAddress | None
    socket_path: Path | None = None
    tls: ServerTls | None = None


@dataclass(frozen=True, slots=True)
class ClientPorts:
    """The listeners and callbacks with which a node serves clients.

    A port without a listener stays closed.
    """

    admin: Listener | None
    admin_api: Callable[[], AsgiApplication]
    """Called when the node is ready: it builds the API at once if its module is imported."""
    ingress: Listener | None
    further_members: RealProcesses | None
    prepare: Callable[[], Awaitable[None]]
    """Runs when the node is ready, before the ports open."""
    opened: asyncio.Event


def tcp_addresses(options: NodeOptions) -> dict[str, ListenAddress]:
    """The TCP ports to open. The workers' port has no unix socket, so it ignores `listen-mode`."""
    listeners = {"fabric": options, "admin": options.admin, "ingress": options.ingress}
    addresses = {
        port: ListenAddress(listeners[port].bind_ip or options.bind_ip, listeners[port].bind_port)
        for port, mode in options.listen_modes.items()
        if mode is not ListenMode.UNIX
    }
    if "ingress" in options.listen_modes and (workers := options.workers).bind_port is not None:
        addresses["workers"] = ListenAddress(str(workers.bind_ip), workers.bind_port)
    return addresses


def why_no_socket(options: NodeOptions, port: str) -> str | None:
    """The error if the port's unix socket has too long a path, otherwise None.

    A port that is only a unix socket must have it in the data directory, where clients look for it.
    """
    path = socket_address(options, port).removeprefix(SOCKET_SCHEME)
    if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX:
        return None
    return (
        f'listen-mode = "unix" needs the socket {path}, whose path is longer than '
        f"{SOCKET_PATH_BYTES_MAX} bytes: shorten base-dir"
    )

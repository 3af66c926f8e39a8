"""Where a node listens, by its roles and its `listen-mode`. Used by `node.process.main`."""

from __future__ import annotations

import os

from restate_node.node.config.resolution import socket_address
from restate_node.runtime.real.sockets.listen_address import ListenAddress
from restate_node.runtime.real.sockets.unix_socket import SOCKET_PATH_BYTES_MAX
from restate_node.types.options.choices import ListenMode
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.ports import SOCKET_SCHEME


def tcp_addresses(options: NodeOptions) -> dict[str, ListenAddress]:
    """The TCP ports to open. That for workers has no socket, so `listen-mode` leaves it open."""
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
    """Why a port cannot be only a socket. Clients must find that one in the data directory."""
    path = socket_address(options, port).removeprefix(SOCKET_SCHEME)
    if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX:
        return None
    return (
        f'listen-mode = "unix" needs the socket {path}, whose path is longer than '
        f"{SOCKET_PATH_BYTES_MAX} bytes: shorten base-dir"
    )

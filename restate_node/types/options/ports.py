"""Bounds and descriptions that the options of several ports have in common."""

from __future__ import annotations

PORT_MAX = 65_535

SOCKET_SCHEME = "unix:"
"""Begins the address of a unix socket."""

LISTEN_MODE = "Kinds of socket to listen on. Unset: the node's listen-mode."
BIND_IP = "Local address to listen on. Unset: the node's bind-ip."
BIND_ADDRESS = "host:port to listen on; wins over bind-ip and bind-port. Unset: made from them."
KEEP_ALIVE = "An idle connection of a client is closed after this."
REQUESTS = "Requests at a time; those above it get 503."
ADVERTISED_HOST = "Host in the advertised address. Unset: the node's advertised host."

"""Decides whether callers can bypass the tokens through the port for nodes, where they can do
everything.

Used by `node.serving.port_security`.
"""

from __future__ import annotations

from restate_node.types.options.choices import AuthMode, ListenMode, TlsMode
from restate_node.types.options.node import NodeOptions


def is_side_door_open(options: NodeOptions) -> bool:
    """Whether a client can bypass token authentication by using the port for nodes.

    That is the case if some port requires tokens, while the port for nodes is open to any client. A
    loopback address still counts as open, because tokens also keep out the users of the machine. A
    unix socket counts as closed, because its file permissions decide.
    """
    if options.listen_mode is ListenMode.UNIX:
        return False
    has_secret = options.cluster_secret is not None and options.require_cluster_secret
    has_certificates = options.tls.mode is TlsMode.REQUIRE and options.tls.require_client_auth
    return AuthMode.REQUIRE in options.auth_modes and not (has_secret or has_certificates)

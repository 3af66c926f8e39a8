"""Decides whether callers can bypass the tokens through the port for nodes, where they can do
everything.

Used by `node.serving.port_security`.
"""

from __future__ import annotations

from restate_node.types.options.choices import AuthMode, ListenMode, TlsMode
from restate_node.types.options.node import NodeOptions


def is_side_door_open(options: NodeOptions) -> bool:
    """Whether a port requires tokens, while any client may use the port for nodes.

    A loopback address does not count as closed: tokens also keep out the users of the machine. A
    unix socket does: the permissions of its file decide.
    """
    if options.listen_mode is ListenMode.UNIX:
        return False
    has_secret = options.cluster_secret is not None and options.require_cluster_secret
    has_certificates = options.tls.mode is TlsMode.REQUIRE and options.tls.require_client_auth
    return AuthMode.REQUIRE in options.auth_modes and not (has_secret or has_certificates)

"""The handshake on the tunnel of an SDK, such as `connectTunnel` in TypeScript.

    worker, the server of HTTP/2                       node, its client
    dials, sends SETTINGS ─────────────────────────▶
                          ◀─────────────────────────   GET `START`, whose request stays open
    a head with token, environment id and name ────▶
                          ◀─────────────────────────   trailers with the verdict
                          ◀─────────────────────────   `PREFIX`/discover, `PREFIX`/invoke/…

The SDKs define this. We give it a meaning: the environment id names the application, and the name
of the tunnel is its version.
"""

from __future__ import annotations

import re
from typing import Final

from restate_node.types.workers.link import VERSION_CHARACTERS_MAX

START: Final = "/_/start-tunnel"
DRAIN: Final = "/_/drain-tunnel"
"""The request that makes the worker dial again, and end its attempts on this connection."""
PREFIX: Final = "/http/in-process/9080"
"""The prefix of the paths on a tunnel. Signatures do not cover it."""
DRAINING_HEADER: Final = "x-restate-tunnel-draining"
"""The header with which a worker that is leaving says that it has not begun this request."""

UNAUTHORIZED: Final = "unauthorized"
BAD_NAME: Final = "bad-tunnel-name"
"""The verdict for an invalid name. After it, or `UNAUTHORIZED`, a worker ends all its connections
for good. It logs any other text, and dials again."""

ENVIRONMENT_PREFIX: Final = "env_"
NO_SIGNING_KEY: Final = (
    "tunnels need signed requests: run `openssl genpkey -algorithm ed25519 -out signing.pem`, and "
    "give that file to all nodes as worker.invoker.request-identity-private-key-pem-file"
)
_APPLICATION: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,63}")
_NAME: Final = re.compile(rf"(?!\.+$)[A-Za-z0-9._-]{{1,{VERSION_CHARACTERS_MAX}}}")


def why_no_application(name: str) -> str | None:
    """Why this is not a valid application name for a tunnel, or None if it is.

    The name travels as the environment id, in which the SDKs allow no dot.
    """
    if _APPLICATION.fullmatch(name):
        return None
    return (
        f"{ascii(name)[:80]} is not a name for the application of a tunnel: use up to 64 letters, "
        "digits and _ -, as in 'shop'"
    )


def why_no_tunnel_name(name: str) -> str | None:
    """Why a tunnel cannot have this name."""
    if _NAME.fullmatch(name):
        return None
    return (
        f"{ascii(name)[:80]} is not a name for a tunnel: use up to {VERSION_CHARACTERS_MAX} "
        "letters, digits and . _ -, as in 'shop-v2'"
    )
